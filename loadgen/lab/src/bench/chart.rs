//! Draws a line chart as inline SVG, and escapes text for the page.
//!
//! A chart scales with its box. Colours and dashes are classes, which `page.css` defines. Read
//! `html.rs` next.

use std::fmt::Write as _;

/// The drawing area within a picture of 360 x 200.
const LEFT: f64 = 42.0;
const RIGHT: f64 = 340.0;
const TOP: f64 = 8.0;
const BOTTOM: f64 = 164.0;

/// One line. A point that is not finite leaves a gap.
pub struct Line {
    /// The label in the legend.
    pub name: String,
    /// CSS classes.
    pub class: String,
    /// Pairs of x and y.
    pub points: Vec<(f64, f64)>,
}

/// An axis from its first tick to its last.
pub struct Axis {
    is_log: bool,
    ticks: Vec<(f64, String)>,
}

impl Axis {
    /// From 0 to at least `most`, in round steps.
    pub fn linear(most: f64) -> Axis {
        let most = if most > 0.0 { most } else { 1.0 };
        let power = 10_f64.powf((most / 5.0).log10().floor());
        let mut steps = [1.0, 2.0, 5.0].into_iter().map(|factor| factor * power);
        let step = steps
            .find(|step| step * 5.0 >= most)
            .unwrap_or(10.0 * power);
        let count = (most / step - 1e-9).ceil() as u32;
        Axis::numbered(false, (0..=count).map(|index| f64::from(index) * step))
    }

    /// Whole powers of ten around all points of the lines.
    pub fn log(lines: &[Line]) -> Axis {
        let powers = || values(lines).filter(|y| *y > 0.0).map(f64::log10);
        let low = powers().reduce(f64::min).unwrap_or(0.0).floor() as i32;
        let high = powers().reduce(f64::max).unwrap_or(0.0).ceil() as i32;
        Axis::numbered(
            true,
            (low..=high.max(low + 1)).map(|power| 10_f64.powi(power)),
        )
    }

    /// Labels at 0, 1, 2 and so on; at least two.
    pub fn labelled(labels: &[&str]) -> Axis {
        let ticks = labels.iter().zip(0..);
        Axis {
            is_log: false,
            ticks: ticks
                .map(|(label, at)| (f64::from(at), (*label).to_owned()))
                .collect(),
        }
    }

    fn numbered(is_log: bool, values: impl Iterator<Item = f64>) -> Axis {
        let tick = |value: f64| (value, ((value * 1e6).round() / 1e6).to_string());
        Axis {
            is_log,
            ticks: values.map(tick).collect(),
        }
    }

    /// The place of a value between the coordinates of the axis's ends.
    fn place(&self, value: f64, from: f64, to: f64) -> f64 {
        let scale = |value: f64| if self.is_log { value.log10() } else { value };
        let [first, last] = [0, self.ticks.len() - 1].map(|index| scale(self.ticks[index].0));
        from + (to - from) * (scale(value) - first) / (last - first)
    }
}

/// Every finite y of the lines.
pub fn values(lines: &[Line]) -> impl Iterator<Item = f64> {
    let points = lines.iter().flat_map(|line| &line.points);
    points.map(|(_, y)| *y).filter(|y| y.is_finite())
}

/// A chart with its caption and legend.
pub fn chart(title: &str, x_name: &str, [x, y]: [&Axis; 2], lines: &[Line]) -> String {
    let title = escape(title);
    let mut out = format!(
        "<figure><figcaption>{title}</figcaption>\
         <svg viewBox='0 0 360 200' role='img' aria-label='{title}'>"
    );
    let mut label = |x: f64, y: f64, anchor: &str, text: &str| {
        let text = escape(text);
        let _ = write!(
            out,
            "<text x='{x:.1}' y='{y:.1}' text-anchor='{anchor}'>{text}</text>"
        );
    };
    let mut grid = String::new();
    for (value, text) in &x.ticks {
        let at = x.place(*value, LEFT, RIGHT);
        let _ = write!(grid, "M{at:.1} {TOP}V{BOTTOM}");
        label(at, BOTTOM + 15.0, "middle", text);
    }
    for (value, text) in &y.ticks {
        let at = y.place(*value, BOTTOM, TOP);
        let _ = write!(grid, "M{LEFT} {at:.1}H{RIGHT}");
        label(LEFT - 5.0, at + 4.0, "end", text);
    }
    label(LEFT.midpoint(RIGHT), BOTTOM + 31.0, "middle", x_name);
    let _ = write!(out, "<path class='grid' d='{grid}'/>");
    let mut legend = String::new();
    for line in lines {
        let (class, name, path) = (&line.class, escape(&line.name), path(line, x, y));
        let _ = write!(out, "<path class='line {class}' d='{path}'/>");
        let _ = write!(
            legend,
            "<li><svg viewBox='0 0 22 8'><path class='line {class}' d='M0 4H22'/></svg>{name}</li>"
        );
    }
    out + &format!("</svg><ul class='legend'>{legend}</ul></figure>\n")
}

fn path(line: &Line, x: &Axis, y: &Axis) -> String {
    let (mut path, mut verb) = (String::new(), 'M');
    for point in &line.points {
        let (x, y) = (x.place(point.0, LEFT, RIGHT), y.place(point.1, BOTTOM, TOP));
        if x.is_finite() && y.is_finite() {
            let _ = write!(path, "{verb}{x:.1} {y:.1}");
            verb = 'L';
        } else {
            verb = 'M';
        }
    }
    path
}

/// Text that is safe between tags and in quoted attributes.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}

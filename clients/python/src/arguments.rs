//! Converts arguments from Python. Each error names the argument, the rule and the fix.

use crate::problem::{Problem, invalid};
use crate::times;
use crate::values::{Reduced, reduce};
use millrace::{NewRecord, ShardId};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{
    IntoPyDict, PyBool, PyByteArray, PyBytes, PyDict, PyInt, PyIterator, PyMapping, PyMemoryView,
    PyString,
};
use std::borrow::Cow;
use std::path::PathBuf;
use std::time::Duration;

pub type Any<'py> = Bound<'py, PyAny>;

/// Longer durations could overflow the client's clock.
const SECONDS_MAX: f64 = 1e9;

pub fn wrong_type(name: &str, value: &Any<'_>, wanted: &str) -> PyErr {
    match value.get_type().name() {
        Ok(found) => PyTypeError::new_err(format!("{name}: got {found}; fix: pass {wanted}")),
        Err(error) => error,
    }
}

/// An unsigned integer.
pub fn number<T: TryFrom<u64>>(name: &str, value: &Any<'_>) -> PyResult<T> {
    let number = value.extract::<u64>().ok();
    if value.is_instance_of::<PyBool>() || number.is_none() && !value.is_instance_of::<PyInt>() {
        return Err(wrong_type(name, value, "an int"));
    }
    number.and_then(|it| it.try_into().ok()).ok_or_else(|| {
        let most = u64::MAX >> (64 - 8 * size_of::<T>());
        let (rule, fix) = (
            format!("{value} is out of range"),
            format!("pass 0 to {most}"),
        );
        invalid(name, &rule, &fix).into()
    })
}

pub fn optional<T: TryFrom<u64>>(name: &str, value: Option<&Any<'_>>) -> PyResult<Option<T>> {
    value.map(|value| number(name, value)).transpose()
}

/// A number of seconds, or a `timedelta`.
pub fn seconds(name: &str, value: &Any<'_>) -> PyResult<Duration> {
    let seconds = value.extract::<f64>();
    let seconds = seconds.or_else(|_| value.call_method0("total_seconds")?.extract());
    let seconds = seconds.map_err(|_| wrong_type(name, value, "seconds, as a float"))?;
    if !(0.0..=SECONDS_MAX).contains(&seconds) {
        let fix = format!("pass 0 to {SECONDS_MAX} seconds");
        return Err(invalid(name, &format!("{value} is out of range"), &fix).into());
    }
    Ok(Duration::from_secs_f64(seconds))
}

pub fn text(name: &str, value: &Any<'_>) -> PyResult<String> {
    value
        .extract()
        .map_err(|_| wrong_type(name, value, "a str"))
}

/// The bytes of a str or of any buffer. Only those that cannot change are borrowed.
#[inline]
pub fn data<'a>(name: &str, value: &'a Any<'_>) -> PyResult<Cow<'a, [u8]>> {
    if let Ok(bytes) = value.cast::<PyBytes>() {
        Ok(bytes.as_bytes().into())
    } else if let Ok(text) = value.cast::<PyString>() {
        Ok(text.to_str()?.as_bytes().into())
    } else if let Ok(array) = value.cast::<PyByteArray>() {
        Ok(array.to_vec().into())
    } else {
        buffer(name, value).map(Cow::Owned)
    }
}

/// A memoryview takes buffers of any item type and layout.
fn buffer(name: &str, value: &Any<'_>) -> PyResult<Vec<u8>> {
    let wrong = || wrong_type(name, value, "bytes, a str, or a buffer such as an array");
    let view = PyMemoryView::from(value).map_err(|_| wrong())?;
    // NumPy's numbers and times are buffers too.
    let is_scalar = value
        .getattr("ndim")
        .or_else(|_| view.getattr("ndim"))?
        .eq(0)?;
    let format = view.getattr("format")?.to_string();
    if has_addresses(&format) {
        return Err(PyTypeError::new_err(format!(
            "{name}: its buffer holds the memory addresses of objects, such as the texts of a \
             table; fix: encode it first, for example with json.dumps or frame.to_json()"
        )));
    }
    if is_scalar && value.hasattr("__float__")? {
        return Err(wrong());
    }
    bytes(name, &view.call_method0("tobytes")?)
}

/// Whether a buffer's format (PEP 3118) has an object or a pointer, at any depth.
fn has_addresses(format: &str) -> bool {
    // The names of fields stand between colons.
    let codes = Vec::from_iter(format.split(':').step_by(2)).join(" ");
    // Before a float, Z makes a complex number. Alone, it is ctypes' pointer to a wide string.
    let mut after_z = codes.split('Z').skip(1);
    codes.contains(['O', 'P', 'z', '&', 'X'])
        || after_z.any(|it| !it.starts_with(['e', 'f', 'd', 'g']))
}

pub fn bytes(name: &str, value: &Any<'_>) -> PyResult<Vec<u8>> {
    data(name, value).map(Cow::into_owned)
}

/// The items of a list or of another iterable. A str, a mapping or a table is a mistake: it would
/// give its characters, its keys or its columns.
pub fn items<'py>(name: &str, all: &Any<'py>) -> PyResult<Bound<'py, PyIterator>> {
    let wrong = || wrong_type(name, all, "a list with one item for each record");
    let is_one = all.is_instance_of::<PyString>() || all.is_instance_of::<PyBytes>();
    if is_one || all.cast::<PyMapping>().is_ok() {
        return Err(wrong());
    }
    let class = all.get_type();
    if class.hasattr("columns")? && class.hasattr("shape")? {
        let rows = "one column, or the encoded rows, such as pandas' \
                    frame.to_json(orient=\"records\", lines=True).splitlines()";
        return Err(wrong_type(name, all, rows));
    }
    all.try_iter().map_err(|_| wrong())
}

/// A record with everything but its value.
pub fn template(
    key: Option<&Any<'_>>,
    labels: Option<&Any<'_>>,
    timestamp_us: Option<&Any<'_>>,
    shard: Option<&Any<'_>>,
) -> PyResult<NewRecord> {
    let mut record = NewRecord::new([]);
    record.shard = optional("shard", shard)?.map(ShardId);
    record.timestamp_us = timestamp_us.map(times::of_record).transpose()?;
    if let Some(key) = key {
        record.key = bytes("key", key)?;
    }
    if let Some(labels) = labels {
        record.labels = label_pairs(labels)?;
    }
    Ok(record)
}

pub fn label_pairs(labels: &Any<'_>) -> PyResult<Vec<(Vec<u8>, Vec<u8>)>> {
    let mapping = labels.cast::<PyMapping>();
    let mapping = mapping.map_err(|_| wrong_type("labels", labels, "a dict"))?;
    let pair = |item: Any<'_>| {
        let (name, value): (Any<'_>, Any<'_>) = item.extract()?;
        Ok((bytes("label name", &name)?, bytes("label value", &value)?))
    };
    mapping.items()?.into_iter().map(pair).collect()
}

pub fn addresses(nodes: &Any<'_>) -> PyResult<Vec<String>> {
    let list = match nodes.extract::<String>() {
        Ok(list) => Ok(vec![list]),
        Err(_) => nodes.extract(),
    };
    list.map_err(|_| wrong_type("nodes", nodes, "\"host:port,host:port\" or a list of str"))
}

/// Keyword arguments. `None` stands for the Rust client's default.
pub struct Settings<'a, 'py>(pub Option<&'a Bound<'py, PyDict>>);

impl<'py> Settings<'_, 'py> {
    pub fn get(&self, name: &str) -> Option<Any<'py>> {
        let value = self.0?.get_item(name).ok()??;
        (!value.is_none()).then_some(value)
    }

    pub fn is_set(&self, name: &str) -> PyResult<bool> {
        match self.get(name) {
            None => Ok(false),
            // "false" and "0" would count as true.
            Some(value) if value.is_instance_of::<PyString>() && is_no(&text(name, &value)?) => {
                Err(wrong_type(name, &value, "True or False"))
            }
            Some(value) => value.is_truthy(),
        }
    }

    pub fn number<T: TryFrom<u64>>(&self, name: &str) -> PyResult<Option<T>> {
        optional(name, self.get(name).as_ref())
    }

    pub fn text(&self, name: &str) -> PyResult<Option<String>> {
        self.get(name).map(|it| text(name, &it)).transpose()
    }

    pub fn time_us(&self) -> PyResult<Option<u64>> {
        self.get("time_us")
            .as_ref()
            .map(times::of_start)
            .transpose()
    }

    pub fn seconds(&self, name: &str) -> PyResult<Option<Duration>> {
        self.get(name).map(|it| seconds(name, &it)).transpose()
    }

    pub fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> PyResult<Option<T>> {
        let Some(value) = self.get(name) else {
            return Ok(None);
        };
        let word = text(name, &value)?;
        let mut choices_left = choices.iter();
        if let Some((_, choice)) = choices_left.find(|(known, _)| known.eq_ignore_ascii_case(&word))
        {
            return Ok(Some(*choice));
        }
        let known: Vec<_> = choices.iter().map(|(known, _)| known).collect();
        let fix = format!("pass one of {known:?}");
        Err(invalid(name, &format!("{word:?} is not known"), &fix).into())
    }

    pub fn credentials(&self) -> PyResult<Option<millrace::Credentials>> {
        let Some(value) = self.get("credentials") else {
            return Ok(None);
        };
        match value.cast::<Credentials>() {
            Ok(credentials) => Ok(Some(credentials.get().client.clone())),
            Err(_) => Err(wrong_type("credentials", &value, "a millrace.Credentials")),
        }
    }
}

fn is_no(word: &str) -> bool {
    let words = ["0", "false", "no", "off"];
    words.iter().any(|no| no.eq_ignore_ascii_case(word.trim()))
}

/// Calls a builder method if there is a value for it.
pub trait With: Sized {
    fn with<T>(self, value: Option<T>, set: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            Some(value) => set(self, value),
            None => self,
        }
    }
}

impl<T> With for T {}

/// TLS, and who the client is.
///
/// `ca_file` switches TLS on. `cert_file` and `key_file` add a client certificate. `token` or
/// `token_file` adds a token of `millrace token new`. All files are read again for each connection.
#[pyclass(frozen, module = "millrace")]
pub struct Credentials {
    client: millrace::Credentials,
    /// The arguments, for `pickle`.
    files: [(&'static str, Option<PathBuf>); 4],
    token: Option<String>,
}

#[pymethods]
impl Credentials {
    #[new]
    #[pyo3(signature = (*, ca_file=None, cert_file=None, key_file=None, token=None, token_file=None))]
    fn new(
        ca_file: Option<PathBuf>,
        cert_file: Option<PathBuf>,
        key_file: Option<PathBuf>,
        token: Option<&str>,
        token_file: Option<PathBuf>,
    ) -> Result<Credentials, Problem> {
        let files = [
            ("ca_file", ca_file.clone()),
            ("cert_file", cert_file.clone()),
            ("key_file", key_file.clone()),
            ("token_file", token_file.clone()),
        ];
        let tls = match (ca_file, cert_file, key_file) {
            (None, None, None) => Ok(millrace::Credentials::default()),
            (Some(ca), None, None) => millrace::Credentials::tls(ca),
            (Some(ca), Some(cert), Some(key)) => millrace::Credentials::mutual_tls(ca, cert, key),
            _ => {
                let rule = "a client certificate needs ca_file, cert_file and key_file";
                return Err(invalid("credentials", rule, "pass all three"));
            }
        };
        let credentials = match (token, token_file) {
            (None, None) => tls,
            (Some(token), None) => tls.and_then(|tls| tls.token(token)),
            (None, Some(file)) => tls.and_then(|tls| tls.token_file(file)),
            _ => return Err(invalid("token", "token_file is set too", "pass only one")),
        };
        Ok(Credentials {
            client: credentials.map_err(millrace::Error::from)?,
            files,
            token: token.map(str::to_owned),
        })
    }

    fn __reduce__<'py>(this: &Bound<'py, Self>) -> Reduced<'py> {
        let keywords = this.get().files.clone().into_py_dict(this.py())?;
        keywords.set_item("token", &this.get().token)?;
        reduce(this, keywords)
    }
}

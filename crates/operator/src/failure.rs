//! Why a procedure or an order has failed, and whether another attempt can help.

use millrace_engine::star::change::OrderError;
use millrace_node::config::ConfigError;
use std::fmt;

/// A failure. Code decides by its kind; the text is for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// What follows from it.
    pub kind: Kind,
    /// The cause and the fix.
    pub text: String,
}

/// The kinds of [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The arguments are wrong.
    Input,
    /// The operator must act first, so nothing retries it.
    Final,
    /// It may pass by itself, for example when a node has started.
    Temporary,
    /// See [`Ended`].
    Ended,
}

/// The world has ended the command, for this reason. The procedure makes no further call.
#[derive(Clone, Debug)]
pub struct Ended(pub String);

impl Ended {
    /// Separates the end of the command from the failures after which a caller may go on.
    pub(crate) fn sift<T>(result: Result<T, Failure>) -> Result<Result<T, Failure>, Ended> {
        match result {
            Err(why) if why.kind == Kind::Ended => Err(Ended(why.text)),
            other => Ok(other),
        }
    }
}

impl Failure {
    /// A final failure.
    pub fn new(text: String) -> Failure {
        Failure {
            kind: Kind::Final,
            text,
        }
    }

    /// A failure that may pass by itself.
    pub fn temporary(text: String) -> Failure {
        Failure {
            kind: Kind::Temporary,
            text,
        }
    }

    pub(crate) fn input(text: String) -> Failure {
        Failure {
            kind: Kind::Input,
            text,
        }
    }

    /// Whether another attempt can succeed without the operator.
    pub fn is_temporary(&self) -> bool {
        self.kind == Kind::Temporary
    }

    /// Puts `context` and a colon before the text.
    pub(crate) fn after(mut self, context: impl fmt::Display) -> Failure {
        self.text = format!("{context}: {}", self.text);
        self
    }

    /// Tells the operator that the cluster is as it was.
    pub(crate) fn unchanged(self) -> Failure {
        self.after("nothing was changed")
    }

    pub(crate) fn at_node(self, node: u32) -> Failure {
        self.after(format_args!("node {node}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<Ended> for Failure {
    fn from(Ended(text): Ended) -> Failure {
        Failure {
            kind: Kind::Ended,
            text,
        }
    }
}

impl From<OrderError> for Failure {
    fn from(refusal: OrderError) -> Failure {
        Failure::new(refusal.to_string())
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Failure {
        Failure::input(error.to_string())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure::new(error.to_string())
    }
}

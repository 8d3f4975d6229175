//! Turns the answers of a core into Kafka's errors.
//!
//! Kafka's clients decide by the error whether a record may have been written. So only a listed
//! refusal gets an error that means "not written". Everything else is a timeout.

use millrace_wire::code::Code;
use std::borrow::Cow;

pub use kafka_protocol::ResponseError as Error;

/// An error with its cause and fix, for the client and for the node's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// What the client decides by.
    pub error: Error,
    /// What a person reads. It may be empty.
    pub why: Cow<'static, str>,
}

impl Refusal {
    pub(crate) fn new(error: Error, why: impl Into<Cow<'static, str>>) -> Refusal {
        let why = why.into();
        Refusal { error, why }
    }

    pub(crate) fn of_transactions() -> Refusal {
        let why = "millrace has no transactions; fix: remove transactional.id, and set \
                   processing.guarantee=at_least_once in Kafka Streams";
        Refusal::new(Error::TransactionalIdAuthorizationFailed, why)
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal::new(error, "")
    }
}

/// Why a core has not served a request. No code means a broken connection, or an unknown code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failed {
    pub code: Option<Code>,
    pub details: [u64; 2],
}

impl Failed {
    pub fn is(&self, code: Code) -> bool {
        self.code == Some(code)
    }

    /// The refusal of a Produce request. `sequences.rs` decides about sequences.
    pub fn of_append(self) -> Refusal {
        use Code::*;
        let error = match self.code {
            Some(NotLeader | NotReady | NotPrimary | Stopping | LogFailed | ShutOut) => {
                Error::NotLeaderOrFollower
            }
            Some(Overloaded) => Error::NotEnoughReplicas,
            Some(NoSpace | RetentionFull) => Error::KafkaStorageError,
            Some(NoSuchStream) => Error::UnknownTopicOrPartition,
            Some(TooLarge) => Error::MessageTooLarge,
            Some(ProducerFenced) => Error::InvalidProducerEpoch,
            _ => Error::RequestTimedOut,
        };
        let why = self.code.map(|it| it.explain(self.details));
        Refusal::new(error, why.unwrap_or_default())
    }

    /// The error of a read. Java's consumer throws on any error that it does not expect.
    pub fn of_read(self) -> Error {
        match self.code {
            Some(Code::NoSuchStream) => Error::UnknownTopicOrPartition,
            _ => Error::NotLeaderOrFollower,
        }
    }
}

/// The code of an outcome on the wire.
pub fn code_of<T>(outcome: &Result<T, Error>) -> i16 {
    outcome.as_ref().err().map_or(0, Error::code)
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_wire::code::Retry;

    #[test]
    fn an_unknown_outcome_is_never_called_unwritten() {
        let unknown = Code::ALL.iter().copied();
        let unknown = unknown.filter(|it| it.retry() == Retry::UnknownOutcome);
        for code in unknown.map(Some).chain([None]) {
            let details = [0, 0];
            let refusal = Failed { code, details }.of_append();
            assert_eq!(refusal.error, Error::RequestTimedOut, "{code:?}");
        }
    }
}

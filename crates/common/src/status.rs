//! Failures on the wire: a gRPC status that carries the stable code.
//!
//! Only the crate that defines [`Failure`] may implement `From` for it, so `proto` turns this module on with a feature.

use crate::{ErrorCode, Failure};
use tonic::{Code, Status};

/// gRPC metadata key of the stable code.
const CODE_KEY: &str = "ballast-error-code";

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        let mut status = Status::new(failure.code.grpc(), failure.message);
        if let Ok(value) = failure.code.as_str().parse() {
            status.metadata_mut().insert(CODE_KEY, value);
        }
        status
    }
}

impl Failure {
    /// The code that the sender attached to a status; `None` when the status was not made by Ballast.
    #[must_use]
    pub fn sent_code(status: &Status) -> Option<ErrorCode> {
        status.metadata().get(CODE_KEY)?.to_str().ok()?.parse().ok()
    }
}

impl From<Status> for Failure {
    /// Keeps the sender's code. A status that was not made by Ballast is a connection error or a protocol error.
    fn from(status: Status) -> Self {
        let code = Self::sent_code(&status).unwrap_or(match status.code() {
            Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded => {
                ErrorCode::CoordinatorUnreachable
            }
            _ => ErrorCode::BadMessage,
        });
        Self::new(code, status.message().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_survives_the_wire() {
        let sent = Failure::new(ErrorCode::StaleGeneration, "generation 1.2 is over");
        let status = Status::from(sent.clone());
        assert_eq!(status.code(), Code::Aborted);
        let received = Failure::from(status);
        assert_eq!((received.code, received.message), (sent.code, sent.message));
    }
}

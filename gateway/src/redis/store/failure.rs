//! Error replies. Their code tells the caller whether a write may have been applied.

use annulet::{Error, ErrorKind, Outcome};
use annulet_redis::{Reason, Reply};

pub(super) type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Clone, Debug)]
pub(super) enum Failure {
    /// Nothing was written, and this is the reply.
    NotApplied(Reply),
    Unknown(String),
}

impl Failure {
    pub(super) fn refused(message: impl AsRef<str>) -> Self {
        Self::NotApplied(Reply::error(message))
    }

    /// The failure of a command whose earlier steps may have written something.
    pub(super) fn after_write(self) -> Self {
        match self {
            Self::NotApplied(Reply::Error(why) | Reply::Refusal(_, why)) => Self::Unknown(why),
            Self::NotApplied(_) | Self::Unknown(_) => self,
        }
    }

    pub(super) fn into_reply(self) -> Reply {
        match self {
            Self::NotApplied(reply) => reply,
            Self::Unknown(why) => Reply::error(format!(
                "UNKNOWN the command may have been applied, fully or in part: {why}"
            )),
        }
    }
}

impl From<Reply> for Failure {
    fn from(reply: Reply) -> Self {
        Self::NotApplied(reply)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        if error.outcome() == Some(Outcome::Unknown) {
            return Self::Unknown(error.message().to_owned());
        }
        let code = match error.kind() {
            ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded => "TRYAGAIN",
            ErrorKind::Unauthorized => "NOPERM",
            _ => return Reply::refusal(Reason::Cluster, error.message()).into(),
        };
        Self::refused(format!("{code} {}", error.message()))
    }
}

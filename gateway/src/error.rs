//! Errors at start-up.

/// Why a gateway or a listener cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{why}")]
    Local {
        /// The cause is an invalid option, and not the machine.
        is_usage: bool,
        why: String,
        advice: Option<String>,
    },
    #[error(transparent)]
    Client(#[from] annulet::Error),
}

impl StartError {
    pub(crate) fn usage(why: impl Into<String>) -> Self {
        Self::local(true, why.into())
    }

    pub(crate) fn failed(why: impl Into<String>) -> Self {
        Self::local(false, why.into())
    }

    pub(crate) fn advise(mut self, text: impl Into<String>) -> Self {
        if let Self::Local { advice, .. } = &mut self {
            *advice = Some(text.into());
        }
        self
    }

    fn local(is_usage: bool, why: String) -> Self {
        Self::Local {
            is_usage,
            why,
            advice: None,
        }
    }
}

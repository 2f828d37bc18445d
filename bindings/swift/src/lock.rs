//! A held lock.

use crate::token::Token;
use crate::values::Failure;
use annulet::facade;

/// A held lock.
#[derive(uniffi::Object)]
pub(crate) struct Lock(pub(crate) facade::Lock);

#[uniffi::export]
impl Lock {
    fn fencing_token(&self) -> u64 {
        self.0.token()
    }

    fn is_held(&self) -> bool {
        self.0.is_held()
    }

    async fn unlock(&self, token: std::sync::Arc<Token>) -> Result<(), Failure> {
        token.run(self.0.release()).await
    }
}

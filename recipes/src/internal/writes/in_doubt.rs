//! Writes whose reply was lost.

use parking_lot::Mutex;
use quorate_client::{Error as ClientError, Outcome};

use crate::error::Error;

/// The error of an attempt whose reply was lost, and which may have taken effect.
#[derive(Debug, Default)]
pub(crate) struct InDoubt(pub(crate) Mutex<Option<ClientError>>);

impl InDoubt {
    pub(crate) async fn note<T>(
        &self,
        attempt: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        attempt.await.inspect_err(|error| {
            if error.outcome() != Outcome::DidNotHappen {
                *self.0.lock() = Some(error.clone());
            }
        })
    }

    /// Takes over the doubt of `other`, if it has any.
    pub(crate) fn include(&self, other: &InDoubt) {
        let error = other.0.lock().take();
        if error.is_some() {
            *self.0.lock() = error;
        }
    }

    /// Returns the error of the attempt in doubt, if there was one and `error` would deny it.
    pub(crate) fn or(&self, error: Error) -> Error {
        let in_doubt = self.0.lock().take();
        match in_doubt {
            Some(unknown) if error.outcome() == Outcome::DidNotHappen => unknown.into(),
            _ => error,
        }
    }

    pub(in crate::internal) fn any(&self) -> bool {
        self.0.lock().is_some()
    }
}

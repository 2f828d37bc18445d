//! The steps for bucket moves and erasures.

use super::{Done, Runner, text, wait};
use crate::conformance::shown::Shown;
use annulet::facade::BucketMoveOptions;
use serde_json::Value;
use std::time::Duration;

/// A step with `until` polls for that phase, for at least two minutes.
const POLLS_MAX: usize = 1_200;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Runner<'_> {
    pub(super) fn moves(&mut self, step: &Value) -> Done {
        let client = self.client(step)?;
        let name = self.name(step, "name");
        match text(step, "do").unwrap_or_default() {
            "move_bucket" => {
                let options = BucketMoveOptions {
                    replicas: step["replicas"].as_i64(),
                    regions: serde_json::from_value(step["regions"].clone()).ok(),
                };
                wait(client.move_bucket(name, options))?;
            }
            "cancel_bucket_move" => wait(client.cancel_bucket_move(name))?,
            _ => wait(client.erase_deleted_buckets())?,
        }
        Ok(Shown::None)
    }

    pub(super) fn move_status(&mut self, step: &Value) -> Done {
        let client = self.client(step)?;
        let name = self.name(step, "name");
        let fetch = || match text(step, "do") {
            Some("erasure_status") => wait(client.erasure_status()),
            _ => wait(client.bucket_move_status(name.clone())),
        };
        let mut status = fetch()?;
        for _ in 0..POLLS_MAX {
            if text(step, "until").is_none_or(|phase| phase == status.phase.as_str()) {
                break;
            }
            wait(async {
                tokio::time::sleep(POLL_INTERVAL).await;
                Ok(())
            })?;
            status = fetch()?;
        }
        Ok(status.into())
    }
}

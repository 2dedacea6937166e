//! Reads the TLS files and the users file again when the operator asks for it, with SIGHUP.

use std::sync::Arc;

use tokio::sync::Notify;

use crate::serve::shared::Shared;
use crate::services::users::reload_users;

/// Reloads the TLS files and the users each time `requested` is notified, until the server stops. A notification that
/// arrives during startup or during a reload is kept, so no file change is missed. If a file is invalid, its previous
/// content stays in effect.
pub(crate) async fn reload_on_request(shared: Arc<Shared>, requested: Arc<Notify>) {
    while shared.stopping.run_until_cancelled(requested.notified()).await.is_some() {
        if let Some(tls) = &shared.tls {
            tls.reload_and_report().await;
        }
        match reload_users(&shared.user_service).await {
            Ok(()) => tracing::info!(target: "sierradb", "reloaded the users"),
            Err(error) => {
                tracing::warn!(target: "sierradb", "failed to reload the users; keeping the previous ones: {error}");
            }
        }
    }
}

//! Writes the shared users to the local users file, and computes how an edited file differs from them.
//!
//! Invariants:
//! - Users that exist only in the file are never dropped without a backup in `users.acl.local`.
//! - A node that restricts the `default` user keeps that restriction if the shared users do not define `default`.

use std::sync::Arc;

use sierradb_protocol::DEFAULT_USER;

use super::{ChangeOutcome, UserSources, is_blank};
use crate::base::users_error::UsersError;
use crate::data::marker_files;
use crate::services::users::document::{AclDocument, UserTable};
use crate::services::users::file;
use crate::services::users::notes::{AclLines, Snapshot, UsersDiff};
use crate::services::users::user::User;

impl UserSources {
    /// Returns the users that must be set or removed to make `shared` match the users file `stored`.
    pub(in crate::services::users) fn diff_from_shared(
        &self,
        shared: &AclLines,
        stored: &AclDocument,
    ) -> UsersDiff {
        let (mut wanted, all) = (stored.uncopied_lines(), stored.table());
        // Other nodes would ignore the removal of a restricted `default`. With `auth.password`, encode it as a reset to
        // the built-in user. Without, that line would open every node on purpose, so the restriction stays.
        if let Some(line) = shared.get(DEFAULT_USER).filter(|_| !all.contains_key(DEFAULT_USER)) {
            let parsed = AclDocument::parse(&self.io, "the shared users", line, stored);
            let is_open = parsed.is_ok_and(|it| it.users().all(|user| strictness(user) == 0));
            if self.password.is_some() {
                wanted.insert(DEFAULT_USER.to_owned(), self.builtin_default_user().acl_line());
            } else if !is_open {
                wanted.insert(DEFAULT_USER.to_owned(), line.clone());
            }
        }
        let is_kept = |name: &String| {
            wanted.contains_key(name) || all.contains_key(name) || self.fixed.contains_key(name)
        };
        let removed = shared.keys().filter(|name| !is_kept(name)).map(|name| (name.clone(), None));
        let set = wanted.iter().filter(|(name, line)| shared.get(*name) != Some(*line));
        let set = set.map(|(name, line)| (name.clone(), Some(line.clone())));
        removed.chain(set).collect()
    }

    /// Whether a user is defined in `auth.users`, and so is local to this node.
    pub(in crate::services::users) fn is_from_settings(&self, name: &str) -> bool {
        self.fixed.contains_key(name)
    }

    /// Merges the shared users into the local users and tries to save them in the users file. A write error is returned
    /// in `ChangeOutcome::unsaved`, so that the users still take effect.
    pub(super) async fn copy_shared(
        &self,
        known: &AclDocument,
        shared: &Snapshot,
        planned: Option<AclDocument>,
    ) -> Result<ChangeOutcome, UsersError> {
        let is_planned = planned.is_some();
        let base = planned.unwrap_or_else(|| known.clone());
        // On first receiving the shared users of an existing database, drop the users that were copied from a peer
        // earlier. They include that peer's stored users, which the shared users now replace.
        let keeps_copies = known.stamp.is_some()
            || marker_files::USERS_NEW.exists(&self.io, &self.dir).await.unwrap_or(false);
        let stored = self.merge_shared(base, shared, keeps_copies)?;
        let unsaved = self.save_copy(known, &stored, is_planned).await.err();
        Ok(ChangeOutcome { stored, removed: 0, unsaved })
    }

    fn merge_shared(
        &self,
        mut stored: AclDocument,
        shared: &Snapshot,
        keeps_copies: bool,
    ) -> Result<AclDocument, UsersError> {
        let (own, before) = (stored.uncopied_lines(), stored.table());
        let new = shared.lines.iter().filter(|(name, line)| own.get(*name) != Some(*line));
        let text: String = new.flat_map(|(_, line)| [line, "\n"]).collect();
        let new: UserTable =
            AclDocument::parse(&self.io, "the shared users", &text, &AclDocument::default())?
                .table();
        for name in before.keys().filter(|name| !shared.lines.contains_key(*name)) {
            if own.contains_key(name) || !keeps_copies {
                stored.remove(name);
            }
        }
        new.into_values().for_each(|user| stored.put_user(Arc::unwrap_or_clone(user)));
        if let Some(default) = before.get(DEFAULT_USER) {
            // Keep a stricter local `default`: it may have been copied from a peer whose settings require a login, and
            // settings are not shared.
            let is_local =
                !own.contains_key(DEFAULT_USER) || !shared.lines.contains_key(DEFAULT_USER);
            let other =
                stored.get(DEFAULT_USER).filter(|_| shared.lines.contains_key(DEFAULT_USER));
            if is_local && strictness(default) > other.map_or(0, |user| strictness(user)) {
                stored.put_copied_user(User::clone(default));
            }
        }
        stored.set_position(shared.position);
        Ok(stored)
    }

    async fn save_copy(
        &self,
        known: &AclDocument,
        stored: &AclDocument,
        is_planned: bool,
    ) -> Result<(), UsersError> {
        let path = file::follow_links(&self.io, &self.path).await?;
        let old = file::read_if_present(&self.io, &path).await?;
        let mut content = stored.clone();
        // Look for manual edits in the users file. A change planned on this node can skip this, because planning has
        // already read them.
        if let Some(text) = old.as_ref().filter(|text| !is_planned && !is_blank(text)) {
            match self.parse(text, known) {
                // Preserve manual edits that `ACL LOAD` has not loaded yet, but only if the file's version comment
                // (stamp) matches. A file without that comment may predate sharing, and still be there only because
                // writes failed.
                Ok(mut found) if known.is_exact_copy() && found.stamp == known.stamp => {
                    found.apply_diff(known, stored);
                    content = found;
                }
                Ok(found) if !would_lose_users(&found, known, stored) => {}
                Ok(_) | Err(_) => self.back_up_file(text).await?,
            }
        }
        let text = content.render()?;
        if old.as_ref() == Some(&text) {
            return Ok(());
        }
        file::replace(&self.io, &path, old.as_deref(), text).await
    }

    async fn back_up_file(&self, text: &str) -> Result<(), UsersError> {
        let path = self.path.with_added_extension("local");
        let old = file::read_if_present(&self.io, &path).await?;
        file::replace(&self.io, &path, old.as_deref(), text.to_owned()).await?;
        tracing::warn!(target: "sierradb", "the shared users replace the content of {}, which was saved as {}; if ACL LIST lacks a user that you still need, add it with ACL SETUSER", self.path.display(), path.display());
        Ok(())
    }
}

fn would_lose_users(found: &AclDocument, known: &AclDocument, stored: &AclDocument) -> bool {
    let is_older_copy = known.stamp.is_some() && found.is_exact_copy();
    let (lines, shared) = (found.uncopied_lines(), stored.uncopied_lines());
    !is_older_copy && !lines.is_empty() && lines != shared
}

/// Ranks how strictly the `default` user limits anonymous clients: 0 for full access, 1 for limited access, 2 for none.
fn strictness(default: &User) -> u8 {
    if default.is_passwordless() { u8::from(!default.is_unlimited()) } else { 2 }
}

//! Keeps user names verified when the last user is deleted.
//!
//! A cluster without users admits any name, which is convenient at first. Revoking a user must not bring that back.

use zwerm_access::{Policy, UnverifiedNames};

/// Makes `new` reject unverified names if it deletes the last user of `old`.
pub(crate) fn keep_names_verified(old: &Policy, new: &mut Policy) {
    if !old.users.is_empty() && new.admits_unverified_names() {
        new.settings.unverified_names = UnverifiedNames::Refuse;
    }
}

//! The access control operations of the HTTP API.

use zwerm_api_types::{
    AccessPolicy, AclTestRequest, AclTestResponse, Audit, BanRow, ChangeOutcome, ChangeRequest, DenialLog,
    PolicyPage, PolicyQuery, Roles, UserRow,
};

use crate::ControlFuture;

/// Reads, changes and tests the access policy. The HTTP layer authorizes each request before calling these methods.
pub trait NodeAccess: Send + Sync + 'static {
    /// Returns this node's view of the current policy.
    fn policy(&self) -> ControlFuture<'_, AccessPolicy>;

    /// Returns one page of the users, sorted by name.
    fn users(&self, query: PolicyQuery) -> ControlFuture<'_, PolicyPage<UserRow>>;

    /// Returns one page of the active bans: those on client IDs, then on users, and then on addresses.
    fn bans(&self, query: PolicyQuery) -> ControlFuture<'_, PolicyPage<BanRow>>;

    /// Returns the settings and all roles.
    fn roles(&self) -> ControlFuture<'_, Roles>;

    /// Applies all requested changes or none. On success they are in effect on all nodes. `by` identifies the requester
    /// in the audit log.
    fn change(&self, request: ChangeRequest, by: String) -> ControlFuture<'_, ChangeOutcome>;

    /// Evaluates whether a client may perform an operation, and explains why.
    fn test(&self, request: AclTestRequest) -> ControlFuture<'_, AclTestResponse>;

    /// Clears what this node has cached from the database and the HTTP service, and checks its clients again.
    fn clear_caches(&self) -> ControlFuture<'_, ()>;

    /// Describes each database or HTTP service for logins and authorization that is failing on this node.
    fn backend_problems(&self) -> Vec<String>;

    /// Returns the audit log of recent changes to the policy and the API tokens.
    fn audit(&self) -> Audit;

    /// Returns the recent ACL denials on this node.
    fn denials(&self) -> DenialLog;
}

//! Ports through which only the *owner* may control a server: the user who runs it, or root.
//!
//! An agent cannot tell who has connected, so it [asks its host](crate::Setup::guard_port), which asks the
//! kernel. A client that the kernel does not vouch for is not the owner.

/// How the host guards a port of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// For an HTTP port with [`admit_all`](crate::HttpAccess::admit_all): the host marks the owner's
    /// requests, and the agent decides with
    /// [`HttpRequest::may_control`](crate::HttpRequest::may_control).
    MarkOwner,
    /// For a port with connections: the host sends `refusal` to everyone else, and closes the connection. The
    /// agent does not learn of it.
    OwnerOnly {
        /// An error in the port's protocol, which names the remedy.
        refusal: &'static str,
    },
}

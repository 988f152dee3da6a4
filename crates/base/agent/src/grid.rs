//! The basic types of a grid (all servers of one running system): IDs, ports and limits, with their
//! validation.
//!
//! The port rules come from the chatroom lab. Each server listens for other servers on its link port, which
//! is the link base (3000 by default) plus its ID. It listens for the master (the test driver) on port 10000
//! or above.

mod box_address;
pub mod hosts;

use std::fmt;

use thiserror::Error;

pub use self::box_address::{BoxAddress, BoxAddressError};

/// The default port on which server 0 listens for other servers.
pub const LINK_BASE_DEFAULT: u16 = 3000;
/// The lowest port on which a server may listen for a master. Link ports must be below it.
pub const MASTER_PORT_MIN: u16 = 10_000;
/// The lowest allowed link base, which is the port of server 0. Lower ports are privileged.
pub const LINK_BASE_MIN: u16 = 1024;

/// The ID of a server in its grid, from 0 to n - 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerId(pub u16);

impl ServerId {
    /// Returns the ID as an index into a table of all servers.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A logical port on which an agent receives messages. The receiving agent defines what each port means. The
/// configuration selects the port of each route, and replies arrive on [`Port::ANSWERS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port(pub u16);

impl Port {
    /// The port for replies.
    pub const ANSWERS: Self = Self(0);
    /// The port that the members of a replicated log use among themselves. A service's routes must not use
    /// it.
    pub const LOG: Self = Self(u16::MAX);
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The reason why a grid's parameters are invalid. Nothing was started, and the caller must correct its
/// arguments.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GridError {
    /// The grid has no servers.
    #[error("a grid has at least 1 server, not 0")]
    Empty,
    /// The ID is out of range for the grid.
    #[error("server id {id} is not below the number of servers, {n}")]
    IdOutOfRange {
        /// The requested id.
        id: u16,
        /// The number of servers.
        n: u16,
    },
    /// The master port is below 10000.
    #[error("master port {0} is below {MASTER_PORT_MIN}")]
    MasterPortTooLow(u16),
    /// The link ports would be privileged ports.
    #[error("link base {0} is below {LINK_BASE_MIN}")]
    LinkBaseTooLow(u16),
    /// The link ports would overlap the range of master ports.
    #[error(
        "with base port {base}, {n} servers would use link ports of {MASTER_PORT_MIN} and above; at most {max} fit"
    )]
    TooManyServers {
        /// The number of servers.
        n: u16,
        /// The link port of server 0.
        base: u16,
        /// The number of servers that fit between the link base and the range of master ports.
        max: u16,
    },
}

/// The validated parameters that all servers of a grid share, and this server's own ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grid {
    id: ServerId,
    n: u16,
    link_base: u16,
}

impl Grid {
    /// Validates `id` (0 to `n` - 1), `n`, and the port range `link_base` to `link_base + n - 1`.
    pub fn new(id: u16, n: u16, link_base: u16) -> Result<Self, GridError> {
        if n == 0 {
            return Err(GridError::Empty);
        }
        if id >= n {
            return Err(GridError::IdOutOfRange { id, n });
        }
        if link_base < LINK_BASE_MIN {
            return Err(GridError::LinkBaseTooLow(link_base));
        }
        let max = MASTER_PORT_MIN.saturating_sub(link_base);
        if n > max {
            return Err(GridError::TooManyServers { n, base: link_base, max });
        }
        Ok(Self { id: ServerId(id), n, link_base })
    }

    /// Returns this server's own ID.
    pub fn id(&self) -> ServerId {
        self.id
    }

    /// Returns the number of servers in the grid, whether or not they are running.
    pub fn n(&self) -> u16 {
        self.n
    }

    /// Whether `id` names a server of this grid.
    pub fn holds(&self, id: ServerId) -> bool {
        id.0 < self.n
    }

    /// Returns the port on which server `id` listens for other servers.
    pub fn link_port(&self, id: ServerId) -> u16 {
        self.link_base + id.0
    }

    /// Returns the IDs of all other servers, in ascending order.
    pub fn others(&self) -> impl Iterator<Item = ServerId> + use<> {
        let own = self.id;
        (0..self.n).map(ServerId).filter(move |id| *id != own)
    }

    /// Whether this server opens the connection to `peer`. In each pair of servers, the one with the higher
    /// ID dials.
    pub fn dials(&self, peer: ServerId) -> bool {
        self.id > peer
    }
}

/// Validates a master port.
pub fn check_master_port(port: u16) -> Result<u16, GridError> {
    if port < MASTER_PORT_MIN { Err(GridError::MasterPortTooLow(port)) } else { Ok(port) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grid_holds_the_ids_below_n() {
        let grid = Grid::new(1, 3, LINK_BASE_DEFAULT).expect("valid");
        assert_eq!(grid.others().collect::<Vec<_>>(), [ServerId(0), ServerId(2)]);
        assert!(grid.holds(ServerId(2)));
        assert!(!grid.holds(ServerId(3)));
        assert_eq!(grid.link_port(ServerId(2)), 3002);
    }

    #[test]
    fn exactly_one_server_of_each_pair_dials() {
        let small = Grid::new(0, 2, LINK_BASE_DEFAULT).expect("valid");
        let large = Grid::new(1, 2, LINK_BASE_DEFAULT).expect("valid");
        assert!(!small.dials(ServerId(1)));
        assert!(large.dials(ServerId(0)));
    }

    #[test]
    fn link_ports_stay_below_the_masters_range() {
        assert!(Grid::new(6999, 7000, 3000).is_ok());
        assert_eq!(
            Grid::new(0, 7001, 3000),
            Err(GridError::TooManyServers { n: 7001, base: 3000, max: 7000 })
        );
        assert_eq!(Grid::new(0, 1, 60_000), Err(GridError::TooManyServers { n: 1, base: 60_000, max: 0 }));
        assert_eq!(Grid::new(3, 3, 3000), Err(GridError::IdOutOfRange { id: 3, n: 3 }));
        assert_eq!(Grid::new(0, 0, 3000), Err(GridError::Empty));
        assert_eq!(Grid::new(0, 1, 80), Err(GridError::LinkBaseTooLow(80)));
        assert_eq!(check_master_port(9999), Err(GridError::MasterPortTooLow(9999)));
    }
}

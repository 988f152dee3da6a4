//! The address of a box (a server that hosts the agents of a configuration), in its canonical form.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

use super::hosts;

/// The address on which a box listens for other boxes. It also identifies the box. The address is canonical:
/// an IPv4-mapped IPv6 address becomes the IPv4 address, and an IPv6 address has a single spelling. In each
/// pair of boxes, the one with the higher address opens the connection.
///
/// The address may contain a host name ([`BoxAddress::read`]). The name is stored as a placeholder IP address
/// ([`hosts`]), but is still displayed as the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BoxAddress {
    ip: IpAddr,
    port: u16,
}

/// The reason why a string is not a valid box address.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BoxAddressError {
    /// The string is not an address with a port.
    #[error("expected an address and a port, such as 127.0.0.1:4000 or [::1]:4000, not {0:?}")]
    NotAnAddress(String),
    /// Port 0 cannot be dialled.
    #[error("port 0 in {0:?} is invalid: other boxes need a fixed port to connect to")]
    PortZero(String),
    /// `0.0.0.0` or `::` does not identify a machine.
    #[error("{0:?} means every address of a machine, so it cannot identify a box: use a specific address")]
    Unspecified(String),
}

impl BoxAddress {
    /// Canonicalizes a socket address.
    pub fn new(address: SocketAddr) -> Self {
        Self { ip: address.ip().to_canonical(), port: address.port() }
    }

    /// Parses `host:port`, where the host is an IP address or a name. Use it only for user input, because the
    /// network protocol does not allow names.
    pub fn read(text: &str) -> Result<Self, BoxAddressError> {
        match hosts::socket_of(text) {
            Some(address) if hosts::name_of(address.ip()).is_some() && address.port() != 0 => {
                Ok(Self::new(address))
            }
            Some(address) if address.port() == 0 => Err(BoxAddressError::PortZero(text.to_owned())),
            _ => text.parse(),
        }
    }

    /// Whether the host is given by name.
    pub fn is_named(self) -> bool {
        hosts::name_of(self.ip).is_some()
    }

    /// Returns the socket address, which contains a placeholder if the host is given by name.
    pub fn socket(self) -> SocketAddr {
        SocketAddr::new(self.ip, self.port)
    }

    /// Returns the host's IP address.
    pub fn ip(self) -> IpAddr {
        self.ip
    }

    /// Returns the port on which the box listens for other boxes.
    pub fn port(self) -> u16 {
        self.port
    }
}

impl FromStr for BoxAddress {
    type Err = BoxAddressError;

    fn from_str(text: &str) -> Result<Self, BoxAddressError> {
        let address: SocketAddr = text.parse().map_err(|_| BoxAddressError::NotAnAddress(text.to_owned()))?;
        let canonical = Self::new(address);
        if canonical.port == 0 {
            return Err(BoxAddressError::PortZero(text.to_owned()));
        }
        if canonical.ip.is_unspecified() {
            return Err(BoxAddressError::Unspecified(text.to_owned()));
        }
        Ok(canonical)
    }
}

impl fmt::Display for BoxAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&hosts::shown(self.socket()))
    }
}

impl Serialize for BoxAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for BoxAddress {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::read(&text).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn canonical(text: &str) -> String {
        text.parse::<BoxAddress>().expect("valid").to_string()
    }

    #[test]
    fn one_box_has_one_spelling() {
        assert_eq!(canonical("127.0.0.1:4000"), "127.0.0.1:4000");
        assert_eq!(canonical("[::ffff:127.0.0.1]:4000"), "127.0.0.1:4000");
        assert_eq!(canonical("[0:0:0:0:0:0:0:1]:4000"), "[::1]:4000");
        assert_eq!(canonical("[2001:DB8::0:1]:1"), "[2001:db8::1]:1");
    }

    #[test]
    fn a_box_may_be_known_by_the_name_of_its_host() {
        let named = BoxAddress::read("Store-1.example:4001").expect("valid");
        assert_eq!((named.to_string().as_str(), named.is_named()), ("store-1.example:4001", true));
        let json = serde_json::to_string(&named).expect("text");
        assert_eq!(serde_json::from_str::<BoxAddress>(&json).expect("the same"), named);
        assert_eq!(BoxAddress::read("127.0.0.1:4000"), "127.0.0.1:4000".parse());
        for text in ["store-1.example", "10.0.0:1", "a b:1"] {
            assert_eq!(BoxAddress::read(text), Err(BoxAddressError::NotAnAddress(text.to_owned())));
        }
        assert_eq!(BoxAddress::read("a:0"), Err(BoxAddressError::PortZero("a:0".to_owned())));
    }

    #[test]
    fn a_text_that_is_not_a_box_address_is_refused() {
        for text in ["", "4000", "localhost:4000", "127.0.0.1", "127.0.0.1:70000", "::1:4000x"] {
            let error = BoxAddressError::NotAnAddress(text.to_owned());
            assert_eq!(text.parse::<BoxAddress>(), Err(error));
        }
        assert_eq!(
            "127.0.0.1:0".parse::<BoxAddress>(),
            Err(BoxAddressError::PortZero("127.0.0.1:0".to_owned()))
        );
        assert_eq!(
            "[::]:4000".parse::<BoxAddress>(),
            Err(BoxAddressError::Unspecified("[::]:4000".to_owned()))
        );
    }
}

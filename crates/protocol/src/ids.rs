//! Ids of clusters, nodes, clients and operations.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// Declares a 128-bit identifier: 16 bytes on the wire, 32 hexadecimal digits in text.
macro_rules! wide_id {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
        pub struct $name(pub [u8; 16]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", u128::from_be_bytes(self.0))
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
        impl FromStr for $name {
            type Err = String;
            fn from_str(text: &str) -> Result<Self, String> {
                match u128::from_str_radix(text, 16) {
                    Ok(n) if is_hex_of_length(text, 32) => Ok(Self(n.to_be_bytes())),
                    _ => Err(format!("`{text}` is not an id of 32 hexadecimal digits")),
                }
            }
        }
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
                if s.is_human_readable() { s.collect_str(self) } else { s.serialize_bytes(&self.0) }
            }
        }
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
                use serde::de::Error;
                if d.is_human_readable() {
                    return String::deserialize(d)?.parse().map_err(D::Error::custom);
                }
                Ok(Self(serde_bytes::ByteArray::<16>::deserialize(d)?.into_array()))
            }
        }
    };
}

wide_id!(
    /// A cluster's random id. Nodes refuse messages that carry another cluster's id.
    ClusterId
);
wide_id!(
    /// Identifies one client instance: 128 random bits, regenerated at every start and after a
    /// fork.
    Incarnation
);
wide_id!(
    /// The hash of an epoch's record, which includes the previous epoch's hash. The first epoch has
    /// no record, and uses the hash of its view.
    EpochHash
);
wide_id!(
    /// The random 128-bit id of a metadata change, which makes retries idempotent.
    ChangeId
);

/// Whether `text` is exactly `count` hexadecimal digits. `from_str_radix` also accepts a sign.
fn is_hex_of_length(text: &str, count: usize) -> bool {
    text.len() == count && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// A node's id. It is created with the node's store, so a node that lost its disk gets a new one.
///
/// ```
/// # use annulet_protocol::ids::NodeId;
/// let id: NodeId = "00000000000000ff".parse()?;
/// assert_eq!((id, id.to_string()), (NodeId(255), "00000000000000ff".into()));
/// # Ok::<(), String>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
impl FromStr for NodeId {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match u64::from_str_radix(text, 16) {
            Ok(n) if is_hex_of_length(text, 16) => Ok(Self(n)),
            _ => Err(format!(
                "`{text}` is not a node id of 16 hexadecimal digits"
            )),
        }
    }
}
impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        if s.is_human_readable() {
            s.collect_str(self)
        } else {
            s.serialize_u64(self.0)
        }
    }
}
impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        use serde::de::Error;
        if d.is_human_readable() {
            return String::deserialize(d)?.parse().map_err(D::Error::custom);
        }
        u64::deserialize(d).map(Self)
    }
}

/// An operation's id, which is the same in every retry and on every replica.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize,
)]
pub struct OpId {
    /// The client instance that started it.
    pub client: Incarnation,
    /// The sequence number within that client, from 1.
    pub sequence: u64,
    /// When it was first sent, in milliseconds since the Unix epoch by the client's clock.
    pub first_sent_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_its_digits_and_nothing_else() {
        let digits = "000102030405060708090a0b0c0d0e0F";
        let id: ClusterId = digits.parse().unwrap();
        assert_eq!(id.to_string(), digits.to_lowercase());
        let node: NodeId = digits[16..].parse().unwrap();
        assert_eq!(node.to_string(), digits[16..].to_lowercase());
        for bad in [
            "+00102030405060708090a0b0c0d0e0f",
            "-0000000000000000000000000000000",
            "\u{e9}0102030405060708090a0b0c0d0e0f",
            "000102030405060708090a0b0c0d0e0",
        ] {
            assert!(bad.parse::<ClusterId>().is_err(), "{bad}");
        }
        for bad in ["+102030405060708", "-000000000000000", "1", ""] {
            assert!(bad.parse::<NodeId>().is_err(), "{bad}");
        }
    }
}

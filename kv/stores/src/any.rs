//! A type-erased store, so that one database can mix stores of different drivers.

use super::partitions::Store;
use super::{Durability, StoreError, unquoted};

/// A type-erased store. Every store converts into it.
pub struct AnyStore(#[doc(hidden)] pub Box<dyn Store>);

impl<S: Store> From<S> for AnyStore {
    fn from(store: S) -> AnyStore {
        AnyStore(Box::new(store))
    }
}

impl AnyStore {
    /// Connects to Redis or PostgreSQL, depending on the address: `redis://HOST:PORT`,
    /// `postgres://USER@HOST:PORT/DATABASE`, or any other form that these two drivers accept. Quotes and white space
    /// around the address are ignored. Connecting writes nothing to the store.
    ///
    /// # Errors
    /// If the address is for neither Redis nor PostgreSQL, or if the driver's own `connect` fails.
    #[cfg_attr(not(any(feature = "redis", feature = "postgres")), expect(unused_variables))]
    pub fn connect(address: &str, durability: Durability) -> Result<AnyStore, StoreError> {
        let address = unquoted(address);
        match address.split_once(':').map_or("", |(scheme, _)| scheme) {
            #[cfg(feature = "redis")]
            scheme if super::redis::is_scheme(scheme) => {
                Ok(super::redis::RedisStore::connect(address, durability)?.into())
            }
            #[cfg(feature = "postgres")]
            _ if super::postgres::is_address(address) => {
                Ok(super::postgres::PostgresStore::connect(address, durability)?.into())
            }
            // No driver accepts the address. The message quotes at most the scheme, because the rest of the address may
            // hold a password.
            scheme => {
                let is_scheme = address[scheme.len()..].starts_with("://")
                    && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
                let start = if is_scheme { format!("that starts with {scheme:?}") } else { "without a scheme".into() };
                let why = format!(
                    "an address {start} is not supported: use redis://HOST:PORT or postgres://USER@HOST:PORT/DATABASE"
                );
                Err(StoreError::refused("connect", why))
            }
        }
    }
}

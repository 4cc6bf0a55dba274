//! A type-erased store, so that one database can mix stores of different drivers.

use super::{Durability, DynStore, Store, StoreError, first_rows, unquoted};

/// A type-erased store. Every [`Store`] converts into it.
///
/// The conversion does not compile for a store that keeps only the newest version.
pub struct AnyStore(#[doc(hidden)] pub Box<dyn DynStore>);

impl<S: Store> From<S> for AnyStore {
    fn from(store: S) -> AnyStore {
        const { assert!(S::VERSIONED, "snapshots need a store that keeps old versions") };
        AnyStore(Box::new(store))
    }
}

impl AnyStore {
    /// True if the store has no rows in any table.
    ///
    /// # Errors
    /// If the store cannot answer.
    pub fn is_empty(&self) -> Result<bool, StoreError> {
        Ok(first_rows(&*self.0, 1)?.is_empty())
    }

    /// Connects to Redis or PostgreSQL, depending on the address: `redis://HOST:PORT`,
    /// `postgres://USER@HOST:PORT/DATABASE`, or any other form that these two drivers accept. Quotes and white space
    /// around the address are ignored.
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
                Err(StoreError::Refused { action: "connect", source: why.into() })
            }
        }
    }

    /// Like [`AnyStore::connect`], but writes nothing to the store. A missing PostgreSQL table reads as empty until the
    /// first write creates it.
    ///
    /// # Errors
    /// As for [`AnyStore::connect`].
    #[doc(hidden)]
    pub fn connect_lazily(address: &str, durability: Durability) -> Result<AnyStore, StoreError> {
        #[cfg(feature = "postgres")]
        if super::postgres::is_address(address) {
            return Ok(super::postgres::PostgresStore::connect_lazily(address, durability)?.into());
        }
        AnyStore::connect(address, durability)
    }
}

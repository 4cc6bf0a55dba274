//! Adds the elliptic curve P-521, for a server's signatures and for the key exchange. Clients that use OpenSSL support
//! this curve, but ring, the cryptography library behind rustls here, does not.
//!
//! The key exchange is needed because a TLS 1.2 server uses a certificate only if the client offers the certificate's
//! curve for the key exchange too.
//!
//! In TLS 1.2, offering the signature scheme of P-521 means accepting SHA-512 with any curve. ring lacks that hash for
//! P-256 and P-384, so this file verifies those signatures too.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, VerifyingKey};
use p521::{PublicKey, SecretKey};
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup, WebPkiSupportedAlgorithms};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};
use rustls::{Error, NamedGroup, PeerMisbehaved, SignatureScheme};
use seriatim_files::tls as files;
use sha2::{Digest, Sha256, Sha384, Sha512};

/// The length of a P-521 private key. The key has 521 bits, so only the lowest bit of its first byte is used.
const SECRET_BYTES: usize = 66;

static WITH_SHA256: &dyn SignatureVerificationAlgorithm = &Ecdsa::Sha256;
static WITH_SHA384: &dyn SignatureVerificationAlgorithm = &Ecdsa::Sha384;
static WITH_SHA512: &dyn SignatureVerificationAlgorithm = &Ecdsa::Sha512;
static P256_WITH_SHA512: &dyn SignatureVerificationAlgorithm = &SmallerCurve::P256;
static P384_WITH_SHA512: &dyn SignatureVerificationAlgorithm = &SmallerCurve::P384;

/// All signature algorithms that a client accepts: first those of the ring library, then those that this file adds.
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let of_ring = files::provider().signature_verification_algorithms;
    let mut mapping = of_ring.mapping.to_vec();
    // In TLS 1.3, rustls uses only the first algorithm of a scheme. So the algorithm for P-521 has to come first.
    let with_sha512: &[_] = vec![WITH_SHA512, P256_WITH_SHA512, P384_WITH_SHA512].leak();
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, with_sha512));
    // In TLS 1.2 a scheme names only the hash, and not the curve. So the schemes with SHA-256 and SHA-384 have to
    // accept keys on P-521 too.
    for (scheme, algorithms) in &mut mapping {
        let further = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => WITH_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384 => WITH_SHA384,
            _ => continue,
        };
        *algorithms = [algorithms, &[further][..]].concat().leak();
    }
    let all = [of_ring.all, &[WITH_SHA256, WITH_SHA384], with_sha512].concat();
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

/// The rustls provider that Seriatim's other TLS clients use, extended by P-521. That curve is the last choice for the
/// key exchange.
pub(super) fn provider() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(files::provider());
    provider.signature_verification_algorithms = *ALGORITHMS;
    provider.kx_groups.push(&Group);
    Arc::new(provider)
}

/// Verifies ECDSA signatures by a key on the curve P-521. The variant names the hash of the signed message.
#[derive(Debug)]
enum Ecdsa {
    Sha256,
    Sha384,
    Sha512,
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = match self {
            Ecdsa::Sha256 => Sha256::digest(message).to_vec(),
            Ecdsa::Sha384 => Sha384::digest(message).to_vec(),
            Ecdsa::Sha512 => Sha512::digest(message).to_vec(),
        };
        // The `p521` crate may refuse a hash that is much shorter than the key. ECDSA treats the hash as a big-endian
        // number, so padding it with leading zeros does not change the result.
        let mut padded = [0; SECRET_BYTES - 1];
        padded[SECRET_BYTES - 1 - hash.len()..].copy_from_slice(&hash);
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(&padded, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Ecdsa::Sha256 => alg_id::ECDSA_SHA256,
            Ecdsa::Sha384 => alg_id::ECDSA_SHA384,
            Ecdsa::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

/// Verifies ECDSA signatures over a SHA-512 hash, which the ring library cannot do. The variant names the curve of the
/// key.
#[derive(Debug)]
enum SmallerCurve {
    P256,
    P384,
}

impl SignatureVerificationAlgorithm for SmallerCurve {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = Sha512::digest(message).to_vec();
        let verified = match self {
            SmallerCurve::P256 => {
                let key = p256::ecdsa::VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
                let signature = p256::ecdsa::Signature::from_der(signature).map_err(|_| InvalidSignature)?;
                key.verify_prehash(&hash, &signature)
            }
            SmallerCurve::P384 => {
                let key = p384::ecdsa::VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
                let signature = p384::ecdsa::Signature::from_der(signature).map_err(|_| InvalidSignature)?;
                key.verify_prehash(&hash, &signature)
            }
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            SmallerCurve::P256 => alg_id::ECDSA_P256,
            SmallerCurve::P384 => alg_id::ECDSA_P384,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_SHA512
    }
}

/// The Diffie-Hellman key exchange on the curve P-521.
#[derive(Debug)]
struct Group;

impl SupportedKxGroup for Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut random = [0; SECRET_BYTES];
        files::provider().secure_random.fill(&mut random)?;
        random[0] &= 1;
        // A random number of 521 bits is not a valid key only about once in 2^260 draws, so there is no retry.
        let secret = SecretKey::from_slice(&random).map_err(|_| Error::FailedToGetRandomBytes)?;
        let public = VerifyingKey::from(secret.public_key()).to_sec1_point(false).as_bytes().to_vec();
        Ok(Box::new(Exchange { secret, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

/// The client's half of one key exchange.
struct Exchange {
    secret: SecretKey,
    /// The client's public key as an uncompressed point, which is the form that TLS sends.
    public: Vec<u8>,
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        let peer = PublicKey::from_sec1_bytes(peer).map_err(|_| PeerMisbehaved::InvalidKeyShare)?;
        let shared = p521::ecdh::diffie_hellman(self.secret.to_nonzero_scalar(), peer.as_affine());
        Ok(SharedSecret::from(&shared.raw_secret_bytes()[..]))
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

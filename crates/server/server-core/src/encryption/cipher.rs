//! AES-256-GCM with a random nonce. The place of a value is the associated data, so it decrypts nowhere else.

use super::KeyError;
use holdfast_domain::secrets::{KeyName, Sealed, Wrapped};
use holdfast_types::{ConfigKey, EnvId, NamespaceId, OrgId, SecretKey};
use ring::{aead, hkdf};
use std::fmt;

/// Bytes of a nonce.
const NONCE: usize = 12;

/// The place of an encrypted text. It is the associated data, so the text decrypts nowhere else.
#[derive(Clone, Copy, Debug)]
pub enum AssociatedData<'a> {
    /// A secret of an environment, in the bundle version in which it was set.
    Secret { org: OrgId, env: EnvId, version: u32, name: &'a SecretKey },
    /// A value of configuration. Drafts are encrypted before their version is known, so that is not a part.
    Config { org: OrgId, namespace: NamespaceId, key: &'a ConfigKey },
    /// The password of an org for a registry.
    Registry { org: OrgId, registry: &'a str },
    /// A login at an identity provider, by its state parameter.
    Login { state: &'a str },
}

impl AssociatedData<'_> {
    fn bytes(&self) -> Vec<u8> {
        let id = u128::to_be_bytes;
        match *self {
            Self::Secret { org, env, version, name } => {
                let org = id(org.as_u128());
                let env = id(env.as_u128());
                let version = version.to_be_bytes();
                [b"holdfast secret 1\0", &org[..], &env, &version, b"platform\0", name.as_str().as_bytes()]
                    .concat()
            }
            Self::Config { org, namespace, key } => {
                let org = id(org.as_u128());
                let namespace = id(namespace.as_u128());
                [b"holdfast configuration 1\0", &org[..], &namespace, key.as_str().as_bytes()].concat()
            }
            Self::Registry { org, registry } => {
                [b"holdfast registry 1\0", &id(org.as_u128())[..], registry.as_bytes()].concat()
            }
            Self::Login { state } => [b"holdfast login 1\0", state.as_bytes()].concat(),
        }
    }
}

/// A 256-bit key. Never printed.
struct Cipher(aead::LessSafeKey);

impl Cipher {
    fn new(key: &[u8; 32]) -> Self {
        let key = aead::UnboundKey::new(&aead::AES_256_GCM, key).expect("such a key has 32 bytes");
        Self(aead::LessSafeKey::new(key))
    }

    fn seal(&self, random: &dyn holdfast_os::Random, aad: &[u8], plain: &[u8]) -> Vec<u8> {
        let random_bytes = random.u128().to_le_bytes();
        let nonce: [u8; NONCE] = random_bytes[..NONCE].try_into().expect("a range of twelve bytes");
        let mut sealed = Vec::with_capacity(NONCE + plain.len() + aead::AES_256_GCM.tag_len());
        sealed.extend(nonce);
        let mut body = plain.to_vec();
        let nonce = aead::Nonce::assume_unique_for_key(nonce);
        self.0.seal_in_place_append_tag(nonce, aead::Aad::from(aad), &mut body).expect("it is short enough");
        sealed.append(&mut body);
        sealed
    }

    fn open(&self, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, body) = sealed.split_at_checked(NONCE)?;
        let nonce = aead::Nonce::assume_unique_for_key(nonce.try_into().ok()?);
        let mut body = body.to_vec();
        let length = self.0.open_in_place(nonce, aead::Aad::from(aad), &mut body).ok()?.len();
        body.truncate(length);
        Some(body)
    }
}

/// A master key: it only wraps data keys. Never printed.
pub struct MasterKey {
    name: KeyName,
    cipher: Cipher,
    /// For [`super::Keyring::export`].
    pub bytes: [u8; 32],
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MasterKey({})", self.name)
    }
}

impl MasterKey {
    pub fn new(bytes: &[u8; 32]) -> Self {
        let name = expanded(bytes, &[b"holdfast master key: its name"]);
        let wrapping = expanded(bytes, &[b"holdfast master key: wrapping"]);
        let name = KeyName(name[..8].try_into().expect("a range of eight bytes"));
        Self { name, cipher: Cipher::new(&wrapping), bytes: *bytes }
    }

    pub fn name(&self) -> KeyName {
        self.name
    }

    /// Wraps the data key of an environment, or that of the cluster.
    pub(crate) fn wrap(
        &self,
        random: &dyn holdfast_os::Random,
        env: Option<EnvId>,
        key: &DataKey,
    ) -> Wrapped {
        let sealed = self.cipher.seal(random, &key_aad(env), &key.bytes);
        Wrapped { by: self.name, key: sealed.into() }
    }

    pub(crate) fn unwrap(&self, env: Option<EnvId>, wrapped: &Wrapped) -> Result<DataKey, KeyError> {
        let plain = self.cipher.open(&key_aad(env), wrapped.key.as_bytes()).ok_or(KeyError::Changed)?;
        let bytes = <[u8; 32]>::try_from(plain).map_err(|_| KeyError::Changed)?;
        Ok(DataKey::new(bytes))
    }
}

fn key_aad(env: Option<EnvId>) -> Vec<u8> {
    let mut bytes = b"holdfast data key 1\0".to_vec();
    bytes.extend(env.map_or(0, EnvId::as_u128).to_be_bytes());
    bytes
}

/// The key that encrypts all secrets of one environment. Never printed.
pub struct DataKey {
    bytes: [u8; 32],
    cipher: Cipher,
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey(…)")
    }
}

impl DataKey {
    pub fn new(bytes: [u8; 32]) -> Self {
        Self { cipher: Cipher::new(&bytes), bytes }
    }

    /// Creates a random key.
    pub fn fresh(random: &dyn holdfast_os::Random) -> Self {
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(&random.u128().to_le_bytes());
        bytes[16..].copy_from_slice(&random.u128().to_le_bytes());
        Self::new(bytes)
    }

    /// Encrypts a value for its place.
    pub fn seal(&self, random: &dyn holdfast_os::Random, aad: &AssociatedData<'_>, value: &str) -> Sealed {
        self.cipher.seal(random, &aad.bytes(), value.as_bytes()).into()
    }

    /// Decrypts a value in its place.
    ///
    /// # Errors
    /// The value was changed, or encrypted for another place.
    pub fn open(&self, aad: &AssociatedData<'_>, sealed: &Sealed) -> Result<String, KeyError> {
        let value = self.cipher.open(&aad.bytes(), sealed.as_bytes()).ok_or(KeyError::Changed)?;
        String::from_utf8(value).map_err(|_| KeyError::Changed)
    }

    /// Derives 32 bytes for a purpose and an id.
    pub(crate) fn derive(&self, purpose: &str, id: &str) -> [u8; 32] {
        expanded(&self.bytes, &[b"holdfast derived\0", purpose.as_bytes(), b"\0", id.as_bytes()])
    }
}

/// HKDF with SHA-256 (RFC 5869).
fn expanded(key: &[u8; 32], purpose: &[&[u8]]) -> [u8; 32] {
    let mut out = [0; 32];
    let derived = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(key);
    let derived = derived.expand(purpose, hkdf::HKDF_SHA256).expect("32 bytes are not too many");
    derived.fill(&mut out).expect("as many as were asked for");
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_os::SimRandom;

    #[test]
    fn ciphertext_decrypts_only_in_its_own_context() {
        let random = SimRandom::new(1);
        let key = DataKey::fresh(&random);
        let name: SecretKey = "DATABASE_URL".parse().expect("a name");
        let other: SecretKey = "DATABASE_URI".parse().expect("a name");
        let org = OrgId::from_u128(1);
        let env = EnvId::from_u128(2);
        let aad = AssociatedData::Secret { org, env, version: 3, name: &name };
        let sealed = key.seal(&random, &aad, "größer");
        assert_eq!(key.open(&aad, &sealed).expect("at home"), "größer");
        assert_eq!(sealed.as_bytes().len(), "größer".len() + holdfast_domain::SECRET_SEAL_OVERHEAD_BYTES);
        assert_ne!(sealed, key.seal(&random, &aad, "größer"), "each time with another nonce");
        for moved in [
            AssociatedData::Secret { org: OrgId::from_u128(2), env, version: 3, name: &name },
            AssociatedData::Secret { org, env: EnvId::from_u128(1), version: 3, name: &name },
            AssociatedData::Secret { org, env, version: 4, name: &name },
            AssociatedData::Secret { org, env, version: 3, name: &other },
        ] {
            assert!(matches!(key.open(&moved, &sealed), Err(KeyError::Changed)), "{moved:?}");
        }
        assert!(DataKey::fresh(&random).open(&aad, &sealed).is_err(), "with another environment's key");
        for index in 0..sealed.as_bytes().len() {
            let mut changed = sealed.as_bytes().to_vec();
            changed[index] ^= 1;
            assert!(key.open(&aad, &changed.into()).is_err(), "byte {index} was changed");
        }
        assert!(key.open(&aad, &vec![0; 5].into()).is_err());
    }

    #[test]
    fn data_key_is_bound_to_master_key_and_environment() {
        let random = SimRandom::new(2);
        let one = MasterKey::new(&[7; 32]);
        let other = MasterKey::new(&[8; 32]);
        let env = Some(EnvId::from_u128(2));
        let key = DataKey::fresh(&random);
        let wrapped = one.wrap(&random, env, &key);
        assert_eq!(one.unwrap(env, &wrapped).expect("opens").bytes, key.bytes);
        assert!(other.unwrap(env, &wrapped).is_err());
        assert!(
            one.unwrap(None, &wrapped).is_err() && one.unwrap(Some(EnvId::from_u128(3)), &wrapped).is_err()
        );
        assert_ne!(one.name(), other.name());
        assert_eq!(format!("{one:?} {key:?}"), format!("MasterKey({}) DataKey(…)", one.name()));
        assert_ne!(key.derive("webhook", "a"), key.derive("webhook", "b"));
        assert_eq!(key.derive("webhook", "a"), key.derive("webhook", "a"));
    }
}

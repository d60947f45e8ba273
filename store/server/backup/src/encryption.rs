//! Encrypts the files of backups and archives with AES-256-GCM.
//!
//! ```text
//! file = "\0tinykv1" key_id:8 salt:32 ciphertext tag:16
//! ```
//!
//! The salt is an HMAC of the text, and the file's key is derived from the salt. Equal texts thus give
//! equal files, which backups share, and no key encrypts two different texts, so the nonce is zero.

use std::ffi::OsStr;
use std::fmt;
use std::path::PathBuf;

use bytes::Bytes;
use parking_lot::Mutex;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hmac::{self, HMAC_SHA256};

use crate::Error;

/// The environment variable for the setting `--backup-key-file`.
pub const KEY_FILE_VAR: &str = "TINYKV_BACKUP_KEY_FILE";

/// The setting, as errors name it.
pub(crate) const KEY_FILE_SETTING: &str = "--backup-key-file (TINYKV_BACKUP_KEY_FILE)";

/// The key file of this process. It is read on each use, so that keys can be rotated.
static KEY_FILE: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Neither a protobuf message nor a zstd frame begins with a zero byte.
const MAGIC: &[u8; 8] = b"\0tinykv1";

const HEADER_LEN: usize = 48;

/// The keys of a key file. The first encrypts, and all decrypt. Without any, files stay plain.
#[derive(Clone, Default)]
pub struct Keys(Vec<Key>);

#[derive(Clone)]
struct Key(hmac::Key);

impl Keys {
    /// Sets the key file of this process. An empty path names none.
    pub fn set_file(path: Option<&OsStr>) {
        *KEY_FILE.lock() = path.filter(|it| !it.is_empty()).map(PathBuf::from);
    }

    /// Returns the key file of this process, for the processes that it starts.
    pub fn file() -> Option<PathBuf> {
        KEY_FILE.lock().clone()
    }

    /// Reads the key file, if this process has one.
    pub fn load() -> Result<Keys, Error> {
        let Some(path) = Keys::file() else {
            return Ok(Keys::default());
        };
        tinykv_tls::read_small_file(&path)
            .map_err(|error| Error::Refused(error.to_string()))
            .and_then(|text| Keys::parse(&String::from_utf8_lossy(&text)))
            // The setting's value is not shown, because it may be a key by mistake.
            .map_err(|error| Error::Refused(format!("the file that {KEY_FILE_SETTING} names: {error}")))
    }

    /// Parses a key file: one key of 64 hexadecimal digits a line, with blank lines and `#` comments.
    pub fn parse(text: &str) -> Result<Keys, Error> {
        let refuse = |problem: &str| {
            Error::Refused(format!("{problem}: make one with `openssl rand -hex 32`"))
        };
        let mut keys = Vec::new();
        for (line, number) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
            let digits = line.split('#').next().unwrap_or_default().trim();
            if digits.len() == 64 && digits.bytes().all(|it| it.is_ascii_hexdigit()) {
                keys.push(Key(hmac::Key::new(
                    HMAC_SHA256,
                    digits.to_ascii_lowercase().as_bytes(),
                )));
            } else if !digits.is_empty() {
                return Err(refuse(&format!(
                    "line {number} is not a key of 64 hexadecimal digits"
                )));
            }
        }
        if keys.is_empty() {
            Err(refuse("it has no key"))
        } else {
            Ok(Keys(keys))
        }
    }

    /// Returns whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the id of the key that encrypts, or 0 if there is none.
    pub fn first_id(&self) -> u64 {
        self.0.first().map_or(0, Key::id)
    }

    /// Formats the id of a key.
    pub fn format_id(id: u64) -> String {
        format!("{id:016x}")
    }

    /// Returns the id of the key that encrypts a file, or 0 if it is plain.
    pub fn id_of(file: &[u8]) -> u64 {
        file.strip_prefix(MAGIC)
            .and_then(|it| it.first_chunk())
            .map_or(0, |it| u64::from_be_bytes(*it))
    }

    /// Fails if the key with this id is missing. The id 0 needs no key. `subject` names the encrypted file.
    pub fn require(&self, id: u64, subject: &str) -> Result<(), Error> {
        if id == 0 {
            Ok(())
        } else {
            self.find(id, subject).map(drop)
        }
    }

    /// Encrypts a text, or returns it unchanged if there is no key.
    pub fn encrypt(&self, text: Bytes) -> Bytes {
        let Some(key) = self.0.first() else {
            return text;
        };
        let salt = key.derive(b"salt", &text);
        let mut file = Vec::with_capacity(HEADER_LEN + text.len() + AES_256_GCM.tag_len());
        for part in [MAGIC, &key.id().to_be_bytes(), salt.as_ref(), &text] {
            file.extend_from_slice(part);
        }
        let (header, body) = file.split_at_mut(HEADER_LEN);
        let tag = key
            .for_file(header)
            .seal_in_place_separate_tag(nonce(), Aad::empty(), body);
        file.extend_from_slice(tag.expect("files are far smaller than 64 GiB").as_ref());
        file.into()
    }

    /// Decrypts a file, or returns it unchanged if it is plain. Returns `None` if it was altered.
    ///
    /// The caller verifies the file's hash first, so that damage is not taken for a missing key. It also
    /// refuses a plain file in an encrypted location, unless an encrypted one gives its hash.
    pub fn decrypt(&self, file: Bytes, subject: &str) -> Result<Option<Bytes>, Error> {
        if !file.starts_with(MAGIC) {
            return Ok(Some(file));
        }
        let Some((header, body)) = file.split_at_checked(HEADER_LEN) else {
            return Ok(None);
        };
        let (key, mut text) = (
            self.find(Keys::id_of(header), subject)?.for_file(header),
            body.to_vec(),
        );
        let len = key
            .open_in_place(nonce(), Aad::empty(), &mut text)
            .map(|it| it.len());
        Ok(len.ok().map(|len| Bytes::from(text).slice(..len)))
    }

    fn find(&self, id: u64, subject: &str) -> Result<&Key, Error> {
        self.0.iter().find(|it| it.id() == id).ok_or_else(|| {
            Error::Refused(format!(
                "{subject} is encrypted with a key that is missing (id {id:016x}): add it to the \
                 file that {KEY_FILE_SETTING} names, for all stores and tinykv-ctl"
            ))
        })
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(Key::id)).finish()
    }
}

impl Key {
    fn derive(&self, purpose: &[u8; 4], input: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(purpose);
        context.update(input);
        context.sign()
    }

    fn id(&self) -> u64 {
        let hash = self.derive(b"name", &[]);
        u64::from_be_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes")).max(1)
    }

    fn for_file(&self, header: &[u8]) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, self.derive(b"file", header).as_ref());
        LessSafeKey::new(key.expect("it has 32 bytes"))
    }
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(digits: &[&str]) -> Keys {
        Keys::parse(&Vec::from_iter(digits.iter().map(|it| it.repeat(64))).join("\n"))
            .expect("valid")
    }

    #[test]
    fn the_first_key_encrypts_and_all_decrypt() {
        let text = Bytes::from_static(b"a secret");
        let old = keys(&["a"]).encrypt(text.clone());
        assert_eq!(old, keys(&["A", "b"]).encrypt(text.clone()));
        assert_ne!(old, keys(&["b", "a"]).encrypt(text.clone()));
        assert_eq!(keys(&["b", "a"]).decrypt(old.clone(), "x"), Ok(Some(text)));
        for others in [keys(&["b"]), Keys::default()] {
            let error = others.decrypt(old.clone(), "x").expect_err("no key");
            assert!(error.to_string().contains("a key that is missing"));
        }
    }

    #[test]
    fn texts_with_a_common_start_share_no_ciphertext() {
        let [one, other] =
            ["the same start, 1", "the same start, 2"].map(|it| keys(&["a"]).encrypt(it.into()));
        assert_ne!(one[HEADER_LEN..][..8], other[HEADER_LEN..][..8]);
    }

    #[test]
    fn an_altered_file_is_not_decrypted() {
        let file = keys(&["a"]).encrypt("a secret".into());
        for at in 16..file.len() {
            let mut flipped = file.to_vec();
            flipped[at] ^= 1;
            assert_eq!(keys(&["a"]).decrypt(flipped.into(), "x"), Ok(None));
            assert_eq!(keys(&["a"]).decrypt(file.slice(..at), "x"), Ok(None));
        }
    }

    #[test]
    fn a_key_file_may_have_comments_but_no_other_text() {
        let saved = format!("\u{feff}# keys\r\n\r\n {} # 2027\r\n", "a".repeat(64));
        assert_eq!(
            Keys::parse(&saved).expect("valid").first_id(),
            keys(&["a"]).first_id()
        );
        for text in ["", "# none", "hunter2", &"g".repeat(64)] {
            let error = Keys::parse(text).expect_err("invalid").to_string();
            assert!(error.contains("openssl") && !error.contains("hunter2"));
        }
    }
}

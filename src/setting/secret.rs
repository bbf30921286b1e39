//! Reads secret files and parses encryption keys.
//!
//! A secret file is rejected if it is group-writable or accessible to other users, unless a
//! container platform has mounted it. Errors give the line number and never the contents.

use std::fmt;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, fstatvfs};
use weft_proto::key::{Key, Keyring};
use zeroize::Zeroizing;

use super::path::expand_home;
use super::value::unpadded;
use crate::text::{self, TextError};

/// Half of a key, so that one with a mistyped digit is still recognised.
const KEY_DIGITS_MIN: usize = 32;
/// Size limit of a secret file. It fits several keys with comments; a larger file is a mistake.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// A string that is redacted in `Debug` output and zeroized on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    /// Wraps `text` without its surrounding whitespace.
    pub fn new(text: &str) -> Self {
        Self(Zeroizing::new(text::trim(text).to_owned()))
    }

    /// Reads and decodes text. Input of more than `bytes_max` bytes is refused, not truncated.
    pub fn read(reader: impl Read, bytes_max: u64) -> Result<Self, String> {
        match text::read_to_string(reader, bytes_max) {
            Ok(text) => Ok(Self(Zeroizing::new(text))),
            Err(TextError::Io(error)) => Err(format!("cannot read: {error}")),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Exposes the secret.
    pub fn text(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Reads the keys of a mesh from a file. Errors name the file.
pub fn read_keyring(path: &Path) -> Result<Vec<Key>, String> {
    let keys = read_secret(path).map(|secret| parse_keyring(secret.text()));
    // Only the comments can be in another encoding, since keys are ASCII.
    let keys = keys.unwrap_or_else(|problem| read_lossy_keyring(path).ok_or(problem));
    keys.map_err(|problem| {
        let is_missing = expand_home(path).is_ok_and(|it| matches!(it.try_exists(), Ok(false)));
        let remedy = if is_missing { "; give the path of a file that has the key" } else { "" };
        format!("{}: {problem}{remedy}", secret_file_name(path))
    })
}

fn read_lossy_keyring(path: &Path) -> Option<Vec<Key>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX as usize + 2));
    let length = open_secret(path).ok()?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).ok()?;
    let text = Zeroizing::new(String::from_utf8_lossy(&bytes).into_owned());
    parse_keyring(&text).ok().filter(|_| length as u64 <= FILE_BYTES_MAX)
}

/// Like [`parse_keys`], but rejects duplicate keys and too many keys.
pub fn parse_keyring(text: &str) -> Result<Vec<Key>, String> {
    let keys = parse_keys(text)?;
    Keyring::new(keys.clone()).map_err(|error| error.to_string())?;
    Ok(keys)
}

/// Returns whether `text` seems to contain a key.
pub(super) fn has_key(text: &str) -> bool {
    text.split(|c: char| !c.is_ascii_hexdigit()).any(|digits| digits.len() >= KEY_DIGITS_MIN)
}

/// Parses one key per line, skipping blank lines and `#` comments.
pub fn parse_keys(text: &str) -> Result<Vec<Key>, String> {
    let entries = text::entries(text).map(|(line, key)| (line, unpadded(key)));
    let keys = entries.filter(|(_, key)| !key.is_empty()).map(|(line, key)| parse_key(line, key));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    if keys.is_empty() {
        return Err("contains no key; generate one with `weft keys new`".to_owned());
    }
    Ok(keys)
}

/// Parses the key on one line of a file.
pub fn parse_key(line: usize, text: &str) -> Result<Key, String> {
    text.parse()
        .map_err(|error| format!("line {line}: {error}; generate a key with `weft keys new`"))
}

/// Names a secret file in a message, unless the name may be the secret itself, given by mistake.
pub fn secret_file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // File names of this length usually consist of words, and generated secrets have digits.
    let is_token = text::may_be_secret(&name) && name.contains(|c: char| c.is_ascii_digit());
    if (is_token || has_key(&path.to_string_lossy())) && !path.exists() {
        return "the file (name not shown, because it looks like a secret)".to_owned();
    }
    path.display().to_string()
}

/// Reads a file that only its owner, and optionally its group, may read, or a mounted secret.
pub fn read_secret(path: &Path) -> Result<Secret, String> {
    Secret::read(open_secret(path)?, FILE_BYTES_MAX)
}

fn open_secret(path: &Path) -> Result<File, String> {
    let path = expand_home(path)?;
    let file = crate::file::open(&path).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => format!(
            "cannot read: {error}; run as the file's owner; under systemd, pass the file with \
             LoadCredential; in a container, mount the secret with mode 644, and on a Compose host \
             keep that file in a directory with mode 700"
        ),
        _ => format!("cannot read: {error}"),
    })?;
    let mode = file.metadata().map_err(|error| format!("cannot read: {error}"))?.mode() & 0o777;
    if mode & 0o027 != 0 && !is_mounted_secret(&path, &file).unwrap_or(false) {
        return Err(format!(
            "accessible to other users (mode {mode:03o}): run chmod 600 on it, or in a container \
             mount it as a secret, and replace the secret if it may have been exposed"
        ));
    }
    Ok(file)
}

/// Recognises a secret of Docker, Podman or Kubernetes. They let every user of the container read
/// it, because they do not know which one runs the program.
///
/// A read-only file system alone proves nothing: systemd's `ProtectSystem` makes `/etc` one.
fn is_mounted_secret(path: &Path, file: &File) -> std::io::Result<bool> {
    let (path, metadata) = (path.canonicalize()?, file.metadata()?);
    if !fstatvfs(file)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Ok(path.starts_with("/run/secrets") && metadata.mode() & 0o022 == 0);
    }
    // Kubernetes keeps the files of a volume in a directory such as `..2026_01_31_12_00_00.1234`.
    let is_in_volume = path.iter().any(|part| part.as_encoded_bytes().starts_with(b".."));
    let is_mount_point = path.parent().unwrap_or(&path).metadata()?.dev() != metadata.dev();
    // That misses a file of the container's own file system, which Linux reports since 5.8.
    #[cfg(target_os = "linux")]
    let is_mount_point = is_mount_point || {
        use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, statx};
        statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::empty())
            .is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    };
    Ok(is_in_volume || is_mount_point || path.starts_with("/run/secrets"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_keys_skips_comments_and_blank_lines() {
        let (a, b) = ("01".repeat(32), "02".repeat(32));
        let text = format!("# the mesh\n{a} # since May\n\n  {b}\n");
        let keys = parse_keys(&text).expect("two keys");
        assert_eq!(keys, [a.parse().expect("a key"), b.parse().expect("a key")]);
        assert!(parse_keys("# none\n").expect_err("empty").starts_with("contains no key"));
        let secret = format!("{a}\n{b}x\n");
        let error = parse_keys(&secret).expect_err("too long");
        assert!(error.starts_with("line 2: ") && !error.contains("02"), "{error}");
    }

    #[test]
    fn oversized_secret_is_rejected_not_truncated() {
        assert_eq!(Secret::read(&b"1234"[..], 4), Ok(Secret::new("1234")));
        let error = Secret::read(&b"12345"[..], 4).expect_err("too long");
        assert_eq!(error, "exceeds the limit of 4 bytes");
    }

    #[cfg(unix)]
    #[test]
    fn secret_file_with_loose_permissions_is_rejected() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("key");
        std::fs::write(&path, "secret").expect("write file");
        for (mode, is_accepted) in [(0o600, true), (0o440, true), (0o644, false), (0o660, false)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode))
                .expect("set permissions");
            assert_eq!(read_secret(&path).is_ok(), is_accepted, "mode {mode:o}");
        }
        assert!(read_secret(dir.path()).is_err() && read_secret(&dir.path().join("no")).is_err());
    }
}

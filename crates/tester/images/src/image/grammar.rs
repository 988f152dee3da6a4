//! Docker's grammar of the names of images, as in distribution/reference. A program under test chooses such
//! names, and the machine's Docker and Podman are asked for them.

/// The form of a name that Docker and Podman cannot take for an option, a path or the beginning of an id.
/// `None` if it is neither a valid name nor a whole id.
pub fn unambiguous(text: &str) -> Option<String> {
    if is_hash(text.strip_prefix("sha256:").unwrap_or(text)) {
        return Some(text.to_owned());
    }
    let (rest, digest) = text.split_once('@').map_or((text, None), |(rest, it)| (rest, Some(it)));
    let with_tag = rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let (name, tag) = with_tag.map_or((rest, None), |(name, tag)| (name, Some(tag)));
    let path = name.split_once('/').filter(|(first, _)| is_registry(first)).map_or(name, |it| it.1);
    let whole = if tag.or(digest).is_some() { text.to_owned() } else { format!("{text}:latest") };
    let is_valid = name.len() <= NAME_BYTES_MAX
        && path.split('/').all(is_component)
        && tag.is_none_or(is_tag)
        && digest.is_none_or(|it| it.strip_prefix("sha256:").is_some_and(is_hash))
        && whole.split_once(':').is_none_or(|(first, _)| !PREFIXES.contains(&first));
    is_valid.then_some(whole)
}

fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.chars().all(|it| matches!(it, '0'..='9' | 'a'..='f'))
}

fn is_registry(text: &str) -> bool {
    let (host, port) = text.split_once(':').unwrap_or((text, "0"));
    let is_label = |label: &str| is_joined(label, |it| it.is_ascii_alphanumeric(), is_dashes);
    host.split('.').all(is_label) && !port.is_empty() && port.chars().all(|it| it.is_ascii_digit())
}

fn is_component(text: &str) -> bool {
    let is_joint = |joint: &str| matches!(joint, "." | "_" | "__") || is_dashes(joint);
    is_joined(text, |it| it.is_ascii_lowercase() || it.is_ascii_digit(), is_joint)
}

/// Whether it consists of runs of letters with joints between them.
fn is_joined(text: &str, is_letter: fn(char) -> bool, is_joint: fn(&str) -> bool) -> bool {
    text.starts_with(is_letter) && text.ends_with(is_letter) && text.split(is_letter).all(is_joint)
}

/// Also true of the empty text between two letters.
fn is_dashes(text: &str) -> bool {
    text.chars().all(|it| it == '-')
}

fn is_tag(text: &str) -> bool {
    (1..=TAG_BYTES_MAX).contains(&text.len())
        && !text.starts_with(['.', '-'])
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "_.-".contains(it))
}

const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;
/// The prefix of ids, and Podman's transports. `docker:` is one only before `//`, which no name has.
const PREFIXES: [&str; 11] = [
    "sha256",
    "atomic",
    "containers-storage",
    "dir",
    "docker-archive",
    "docker-daemon",
    "oci",
    "oci-archive",
    "ostree",
    "sif",
    "tarball",
];

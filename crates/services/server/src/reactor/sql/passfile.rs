//! libpq's password file. Each line is `host:port:database:user:password`, and the first matching line wins.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{env, fs};

use anyhow::{Context, ensure};
use postgres::Config;
use postgres::config::Host;

/// Looks up the password for the only host of `config`. The file is read for each connection, so the password
/// can change while the server runs.
pub(super) fn password(path: &Path, config: &Config) -> anyhow::Result<Option<String>> {
    let unreadable = || format!("cannot read the passfile {}", path.display());
    let is_private = fs::metadata(path).with_context(unreadable)?.mode().trailing_zeros() >= 6;
    ensure!(
        is_private,
        "other users have access to the passfile {}: restrict it with `chmod 600`",
        path.display()
    );
    Ok(find(&fs::read_to_string(path).with_context(unreadable)?, config))
}

fn find(text: &str, config: &Config) -> Option<String> {
    let hosts = match config.get_hosts().first()? {
        Host::Tcp(name) => vec![name.as_str()],
        Host::Unix(folder) => vec![folder.to_str()?, "localhost"],
    };
    let port = config.get_ports().first()?.to_string();
    let user = config.get_user().map(str::to_owned).or_else(|| env::var("USER").ok()).unwrap_or_default();
    let wanted =
        [hosts, vec![port.as_str()], vec![config.get_dbname().unwrap_or(&user)], vec![user.as_str()]];
    text.lines().filter(|line| !line.starts_with('#')).find_map(|mut line| {
        for values in &wanted {
            let is_wildcard = line.starts_with("*:");
            let (field, rest) = split_field(line);
            line = rest.filter(|_| is_wildcard || values.contains(&field.as_str()))?;
        }
        Some(split_field(line).0)
    })
}

/// Returns the first field without its escaping backslashes, and the text after the colon that ends it.
fn split_field(text: &str) -> (String, Option<&str>) {
    let (mut field, mut characters) = (String::new(), text.chars());
    while let Some(character) = characters.next() {
        match character {
            ':' => return (field, Some(characters.as_str())),
            '\\' => field.push(characters.next().unwrap_or('\\')),
            other => field.push(other),
        }
    }
    (field, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_gives_the_password() {
        let text = "#h:1:d:u:no\nh:1:d:u\n\\*:1:d:u:no\nh:2:*:*:a\\:b\\\\:no\r\n\\:\\:1:*:u:u:six\n\
                    localhost:*:*:u:socket\n*:1:d:u:last";
        for (url, expected) in [
            ("postgres://u@h:1/d", Some("last")),
            ("postgres://u@h:2/d", Some("a:b\\")),
            ("postgres://u@[::1]", Some("six")),
            ("postgres://u@%2Frun/d", Some("socket")),
            ("postgres://v@h:1/d", None),
        ] {
            assert_eq!(find(text, &url.parse().unwrap()).as_deref(), expected, "{url}");
        }
    }
}

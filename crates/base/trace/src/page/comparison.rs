//! A page that shows the pages of a failing run and of a passing one side by side.

use std::io::{self, Write};

/// The two pages are files in the same folder, and their names need no escaping.
pub fn write([failing, passing]: [&str; 2], mut out: impl Write) -> io::Result<()> {
    let hash = super::hash_of(&[STYLE]);
    let frame = |title: &str, name: &str| {
        assert!(name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'.'));
        format!(
            "<section><h1><a href=\"{name}\">{title}</a></h1><iframe title=\"{title}\" src=\"{name}#diagram\"></iframe></section>"
        )
    };
    writeln!(
        out,
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src '{hash}'; \
         frame-src 'self' file:; img-src data:\">\n\
         <link rel=\"icon\" href=\"data:,\">\n<title>Failing and passing</title>\n<style>{STYLE}</style>\n{}\n{}",
        frame("The run that fails", failing),
        frame("The nearest run that passes", passing)
    )?;
    out.flush()
}

const STYLE: &str = ":root{color-scheme:light dark}body{display:flex;gap:4px;height:100vh;margin:0}\
                     section{display:flex;flex:1;flex-direction:column;min-width:0}\
                     h1{font:600 14px system-ui;margin:6px 12px}iframe{border:0;flex:1}";

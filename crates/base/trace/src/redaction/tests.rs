use std::io::Write as _;

use serde_json::{Value, json};

use super::secrets::Secrets;
use super::{Format, Redaction};

fn knowing(variables: &[(&str, &str)]) -> Redaction {
    Redaction::with(Secrets::new(variables, []))
}

fn streamed(redaction: &Redaction, format: Format, text: &str) -> String {
    let mut out = Vec::new();
    let mut writer = redaction.writer(format, &mut out);
    text.as_bytes().chunks(997).for_each(|chunk| writer.write_all(chunk).unwrap());
    writer.finish().unwrap();
    String::from_utf8(out).unwrap()
}

#[test]
fn the_value_of_a_secret_variable_is_hidden_however_plain_it_is() {
    for (name, value) in [
        ("DB_PASSWORD", "hunter2"),
        ("PGPASSWORD", "swordfish"),
        ("db_pass", "mice"),
        ("MYSQL_PWD", "492817"),
        ("PASSWORD_OF_ANN", "open sesame"),
        ("STRIPE_KEY", "abc123"),
        ("AWS_SECRET_ACCESS_KEY", "/JalrXUtnFEMI/K7MDENG"),
        ("MY_KEYS", "0f1e2d3c4b"),
    ] {
        assert_eq!(knowing(&[(name, value)]).text(&format!("got {value}.")), "got (hidden).", "{name}");
    }
    let redaction = knowing(&[("DATABASE_URL", "db://me:swordfish@a/b"), ("OPTIONS", "-Ddb.password=ab12")]);
    assert_eq!(redaction.text("me swordfish ab12"), "me (hidden) (hidden)");
}

#[test]
fn ordinary_text_stays() {
    let redaction = knowing(&[
        ("POSTGRES_PASSWORD", "postgres"),
        ("APP_PASSWORD", "shop"),
        ("APP_DB", "shop"),
        ("ADMIN_PASSWORD", "mice"),
        ("A_TOKEN", "1"),
        ("B_TOKEN", "failed"),
        ("TOKEN_TTL", "360000"),
        ("AUTH_METHOD", "scram-sha-256"),
        ("SORT_KEY", "price"),
        ("PASSWORD_FILE", "/run/secrets/db"),
        ("GIT_AUTHOR_NAME", "Ann Author"),
        ("OLDPWD", "/old/folder"),
    ]);
    let text = "postgres shop pumice test_mice 1 failed 360000 scram-sha-256 price /run/secrets/db Ann Author /old/folder";
    assert_eq!(redaction.text(text), text);
}

#[test]
fn a_secret_is_hidden_when_it_is_encoded_or_cut_short() {
    let redaction = knowing(&[("API_TOKEN", "k9/\"x7Qw2Lm5Zr8Tb")]);
    for (text, shown) in [
        ("k9/\\\"x7Qw2Lm5Zr8Tb", "(hidden)"),
        ("a?b=k9%2F%22x7Qw2Lm5Zr8Tb", "a?b=(hidden)"),
        ("YW5uOms5LyJ4N1F3MkxtNVpyOFRi", "YW5uOm(hidden)"),
        ("'k9/\"x7Qw2[9 chars]' != 'a'", "'(hidden)[9 chars]' != 'a'"),
        ("...w2Lm5Zr8Tb'", "...(hidden)'"),
    ] {
        assert_eq!(redaction.text(text), shown);
        assert_eq!(redaction.text(shown), shown);
    }
    assert_eq!(&*redaction.masked(b"\x01login k9/\"x"), b"\x01login *****");
}

#[test]
fn a_secret_is_hidden_however_a_library_escapes_it() {
    let redaction = knowing(&[("DB_PASSWORD", "a1 é/&\\\"z")]);
    for text in [
        "a1+%C3%A9%2F%26%5C%22z",
        "a1%20%C3%A9/%26%5C%22z",
        r#"a1 \u00e9/&\\\"z"#,
        r#"a1 \u00e9\/&\\\"z"#,
        r#"a1 é/\u0026\\\"z"#,
        r#"a1 é/&\\"z"#,
        r"a1 é/&amp;\&quot;z",
    ] {
        assert_eq!(redaction.text(text), "(hidden)", "{text}");
    }
}

#[test]
fn a_stray_quote_hides_only_its_line_but_a_key_is_hidden_to_its_end() {
    let key = "-----BEGIN PRIVATE KEY-----\nabc\ndef\n-----END PRIVATE KEY-----";
    assert_eq!(
        knowing(&[]).text(&format!("password='a b\nnext\n{key}\nlast")),
        "password='(hidden)\nnext\n-----BEGIN PRIVATE KEY-----(hidden)-----END PRIVATE KEY-----\nlast"
    );
}

#[test]
fn names_stay_distinct_and_can_be_restored() {
    let mut redaction =
        knowing(&[("A_PASSWORD", "hunter2"), ("A_PASSWORD", "hunter22"), ("B_PASS", "login")]);
    let names = ["a[hunter2]", "a[hunter22]", "a[token=x]", "a[token=y]", "login"];
    let shown = ["a[@hidden:A_PASSWORD@]", "a[@hidden:A_PASSWORD.2@]", "a[token=x]", "a[token=y]", "login"];
    for (name, shown) in names.into_iter().zip(shown) {
        redaction.except_name(name);
        assert_eq!(
            redaction.text(&format!("FAILED {name} token=z")),
            format!("FAILED {shown} token=(hidden)")
        );
        assert_eq!(redaction.restore(shown).unwrap(), name);
    }
    let error = knowing(&[]).restore(shown[1]).unwrap_err();
    assert!(error.to_string().contains("the variable A_PASSWORD;"), "{error}");
}

#[test]
fn a_credential_in_a_command_is_known_everywhere_but_gets_no_placeholder_there() {
    let redaction = Redaction::with(Secrets::new(&[("A_TOKEN", "t0ken")], ["curl -u ann:pa55word a"]));
    assert_eq!(redaction.text("said pa55word"), "said (hidden)");
    assert_eq!(redaction.word("pa55word t0ken"), "pa55word @hidden:A_TOKEN@");
}

#[test]
fn streams_are_redacted_across_their_blocks_and_json_keeps_its_structure() {
    let redaction = knowing(&[("A_PASSWORD", "message")]);
    let text = streamed(&redaction, Format::Text, &"a message, password=x\n".repeat(30_000));
    assert!(text == "a (hidden), password=(hidden)\n".repeat(30_000));
    let value = |text: &str| json!({"message": text, "password": 12, "list": vec![text; 15_000]});
    let text = streamed(&redaction, Format::Json, &value("\"a\"\nmessage token='x").to_string());
    assert!(serde_json::from_str::<Value>(&text).unwrap() == value("\"a\"\n(hidden) token='(hidden)"));
}

#[test]
fn the_default_hides_nothing() {
    assert_eq!(Redaction::default().text("password=x"), "password=x");
}

//! `ovid cert`: creates a certificate authority (CA) and a certificate signed by it, for trying out TLS and
//! for small deployments.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use ovid_agent::private;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::ServerName;

#[derive(Debug, Args)]
pub struct CertArgs {
    /// The folder for authority.pem, authority-key.pem, certificate.pem and key.pem; created if needed
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// An address or host name of the servers that use the certificate; can be repeated [default:
    /// `127.0.0.1`, `::1` and `localhost`]
    #[arg(long = "name", value_name = "NAME")]
    names: Vec<String>,
    /// How long both certificates are valid, in days from now
    #[arg(long, default_value_t = 365, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// The file names, each with a flag that says whether only the file's owner may read it.
const FILES: [(&str, bool); 4] =
    [("authority.pem", false), ("authority-key.pem", true), ("certificate.pem", false), ("key.pem", true)];

pub fn run(args: &CertArgs) -> anyhow::Result<ExitCode> {
    let names = create(args)?.map(|path| path.display().to_string());
    crate::grid::show(&names)?;
    Ok(ExitCode::SUCCESS)
}

/// Creates a CA and a certificate in `folder`, unless it already has a CA. The certificate is valid for
/// `127.0.0.1`, `::1` and `localhost`.
pub fn create_for_this_machine(folder: &Path) -> anyhow::Result<()> {
    let exists = folder.join("authority.pem").exists();
    let args = CertArgs { out: folder.to_owned(), names: Vec::new(), days: 30 };
    if exists { Ok(()) } else { create(&args).map(|_| ()) }
}

/// Creates the files and returns their paths.
fn create(args: &CertArgs) -> anyhow::Result<[PathBuf; 4]> {
    std::fs::create_dir_all(&args.out).with_context(|| args.out.display().to_string())?;
    let paths = FILES.map(|(name, _)| args.out.join(name));
    if let Some(path) = paths.iter().find(|path| path.exists()) {
        bail!("{} already exists and may be in use: choose another folder, or remove it", path.display());
    }
    let texts = generate(args)?;
    for ((path, text), (_, secret)) in paths.iter().zip(texts).zip(FILES) {
        write(path, &text, secret).with_context(|| path.display().to_string())?;
    }
    Ok(paths)
}

/// Generates the contents of the files.
fn generate(args: &CertArgs) -> anyhow::Result<[String; 4]> {
    let unix_time = ovid_server::cli::unix_time();
    // Backdate the certificates, since other machines' clocks may be behind.
    let from = date_time_ymd(1970, 1, 1) + unix_time.saturating_sub(DAY);
    let until = date_time_ymd(1970, 1, 1) + unix_time + DAY * args.days;

    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let authority_key = KeyPair::generate().context("cannot generate the CA's key")?;
    // Give each CA a unique name. If names were equal, a certificate from the wrong CA would fail with a
    // misleading signature error.
    let fingerprint = crc32fast::hash(authority_key.public_key_raw());
    params.distinguished_name.push(DnType::CommonName, format!("ovid authority {fingerprint:08x}"));
    (params.not_before, params.not_after) = (from, until);
    let authority = params.self_signed(&authority_key).context("cannot sign the CA's certificate")?;
    let issuer = Issuer::from_params(&params, &authority_key);

    let mut names = args.names.clone();
    if names.is_empty() {
        names = ["127.0.0.1", "::1", "localhost"].map(str::to_owned).to_vec();
    }
    if let Some(name) = names.iter().find(|name| ServerName::try_from(name.as_str()).is_err()) {
        bail!("--name {name:?}: expected an address, such as 127.0.0.1, or a host name, such as localhost");
    }
    let mut params = CertificateParams::new(names).context("--name")?;
    params.distinguished_name.push(DnType::CommonName, "ovid");
    // Allow both server and client authentication, because either end of a link can be the TLS client.
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    (params.not_before, params.not_after) = (from, until);
    let key = KeyPair::generate().context("cannot generate the key")?;
    let certificate = params.signed_by(&key, &issuer).context("cannot sign the certificate")?;
    Ok([authority.pem(), authority_key.serialize_pem(), certificate.pem(), key.serialize_pem()])
}

/// Writes a new file, failing if it exists. A secret file is created with restricted permissions, so it is
/// never readable by others.
fn write(path: &Path, text: &str, secret: bool) -> std::io::Result<()> {
    let mut options = if secret { private::file() } else { OpenOptions::new() };
    options.write(true).create_new(true).open(path)?.write_all(text.as_bytes())
}

const DAY: Duration = Duration::from_hours(24);

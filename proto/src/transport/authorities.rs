//! TLS with certificates of other authorities than the node key: for proxies, and for nodes with a public name.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::{ClientConfig, RootCertStore};

use super::tls::client_config;
use crate::text;

/// The configuration of a client that trusts the authorities in a PEM file, or without a file those of this machine.
///
/// # Errors
///
/// There is no readable certificate.
pub fn authorities_config(file: Option<&Path>) -> io::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    if let Some(file) = file {
        add_file(&mut roots, file).map_err(|error| {
            let message = format!(
                "cannot use the certificate authorities in {}: {error}; hint: specify a file with certificates in PEM format",
                file.display()
            );
            io::Error::new(io::ErrorKind::InvalidInput, message)
        })?;
    } else {
        let found = rustls_native_certs::load_native_certs();
        roots.add_parsable_certificates(found.certs);
    }
    if roots.is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            "this machine has no trusted certificate authorities; hint: install the ca-certificates package, or use a \
             connection string with ?key= or ?ca=",
        ));
    }
    Ok(client_config(roots))
}

fn add_file(roots: &mut RootCertStore, file: &Path) -> Result<(), Box<dyn std::error::Error>> {
    for certificate in CertificateDer::pem_slice_iter(&text::read_pem(file)?) {
        roots.add(certificate?)?;
    }
    if roots.is_empty() {
        return Err(pem::Error::NoItemsFound.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn authorities_are_read_from_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.pem");
        let example = include_str!("../../testdata/root_certificate.txt");
        let (_, certificate) = example.trim().rsplit_once(' ').unwrap();
        let text =
            format!("-----BEGIN CERTIFICATE-----\n{certificate}\n-----END CERTIFICATE-----\n");
        fs::write(&path, text).unwrap();
        assert!(authorities_config(Some(&path)).is_ok());
        for text in [
            "",
            "x",
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        ] {
            fs::write(&path, text).unwrap();
            let error = authorities_config(Some(&path)).unwrap_err().to_string();
            assert!(error.contains("ca.pem"), "{error}");
        }
    }
}

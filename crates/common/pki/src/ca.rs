//! The cluster's certificate authorities, and certificate issuance.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use coracle_util::durable;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use time::Duration;

use crate::Error;
use crate::encryption;
use crate::tokens::{Signer, Verifier};
use crate::validity::{set_ca_validity, set_validity};
use crate::{nodes, subject, tls};

/// Validity of a CA certificate: ten years, as with kubeadm.
pub(crate) const CA_DAYS: i64 = 3653;
/// Validity of a component's certificate. Certificates are reissued at every start, so this bounds the
/// longest uninterrupted run.
const LEAF_DAYS: i64 = 365;
/// Common name of the cluster CA, for clients and servers.
pub(crate) const CA_NAME: &str = "coracle-ca";
/// Common name of the peer CA, for connections between servers.
pub(crate) const PEER_CA_NAME: &str = "coracle-peer-ca";
/// Common name of the front-proxy CA, which authenticates the API server to extension servers.
pub(crate) const FRONT_PROXY_CA_NAME: &str = "coracle-front-proxy-ca";
/// The ServiceAccount token signing key.
const TOKEN_KEY_FILE: &str = "sa.key";
/// Files that are being replaced together. A power loss in between would leave a CA with the wrong key.
const IMPORT_FILE: &str = "import.json";
/// The configuration of encryption at rest.
const ENCRYPTION_FILE: &str = "encryption.yaml";

/// What a certificate may be used for (RFC 5280 extended key usage).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// TLS client authentication.
    Client,
    /// TLS server authentication.
    Server,
    /// Both, as peers need.
    Both,
}

impl Usage {
    fn extended(self) -> Vec<ExtendedKeyUsagePurpose> {
        match self {
            Self::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
            Self::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
            Self::Both => vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth],
        }
    }
}

/// The subject, SANs and usage of a certificate to issue. Kubernetes maps the common name to the user and the
/// organisation to a group.
#[derive(Debug, Clone)]
pub struct CertRequest {
    /// Common name: the user.
    pub cn: String,
    /// Organisation: the group. At most one, since rcgen writes no more.
    pub org: Option<String>,
    /// Subject alternative names: host names and IP addresses.
    pub sans: Vec<String>,
    /// The extended key usage.
    pub usage: Usage,
}

impl CertRequest {
    /// A client certificate of user `cn` in group `org`.
    #[must_use]
    pub fn client(cn: &str, org: Option<&str>) -> Self {
        Self { cn: cn.to_owned(), org: org.map(str::to_owned), sans: Vec::new(), usage: Usage::Client }
    }

    /// Generates a key and a PKCS#10 request for [`Pki::sign`]. Returns the request and the key as PEM.
    ///
    /// # Errors
    /// If a host name is invalid.
    pub fn to_pkcs10(&self) -> Result<(String, String), Error> {
        let key_pem = new_key(&self.cn)?.serialize_pem();
        Ok((self.to_pkcs10_with(&key_pem)?, key_pem))
    }

    /// Like [`CertRequest::to_pkcs10`], but with an existing key.
    ///
    /// # Errors
    /// If a host name or the key is invalid.
    pub fn to_pkcs10_with(&self, key_pem: &str) -> Result<String, Error> {
        let failed = |source| certificate_error(&self.cn, source);
        let key = KeyPair::from_pem(key_pem).map_err(failed)?;
        self.params()?.serialize_request(&key).and_then(|request| request.pem()).map_err(failed)
    }

    /// Builds the subject and SANs.
    fn params(&self) -> Result<CertificateParams, Error> {
        let failed = |source| certificate_error(&self.cn, source);
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        if let Some(org) = &self.org {
            params.distinguished_name.push(DnType::OrganizationName, org.as_str());
        }
        params.distinguished_name.push(DnType::CommonName, self.cn.as_str());
        for san in &self.sans {
            params.subject_alt_names.push(match san.parse::<IpAddr>() {
                Ok(ip) => SanType::IpAddress(ip),
                Err(_) => SanType::DnsName(san.as_str().try_into().map_err(failed)?),
            });
        }
        Ok(params)
    }
}

/// A certificate with its private key.
#[derive(Clone)]
pub struct Credential {
    /// The certificate, PEM.
    pub cert_pem: String,
    /// The private key, PEM. Coracle generates keys in PKCS#8 format.
    pub key_pem: String,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credential").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

/// The secrets shared by all servers. They give full control of the cluster.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Keys {
    /// Certificate and key of the cluster CA, PEM.
    pub ca: (String, String),
    /// Certificate and key of the peer CA, PEM.
    pub peer_ca: (String, String),
    /// Certificate and key of the front-proxy CA, PEM.
    pub front_proxy_ca: (String, String),
    /// The key that signs ServiceAccount tokens, PEM.
    pub token_key: String,
    /// The `EncryptionConfiguration` for encryption at rest.
    pub encryption: Option<String>,
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

/// A CA's certificate and signing key.
pub(crate) struct Authority {
    /// The certificate file: the CA, followed by further CAs to trust and any cross-certificate.
    file_pem: String,
    /// The CAs to trust.
    pub(crate) pem: String,
    /// The cross-certificate that follows issued certificates during a [rotation](crate::Rotation); otherwise empty.
    cross_pem: String,
    pub(crate) key_pem: String,
    pub(crate) issuer: Issuer<'static, KeyPair>,
}

/// The cluster's CAs and its token signing key.
///
/// Servers have a separate peer CA, so that no user, node or component certificate grants access to
/// replication. The front-proxy CA is separate too, because extension servers trust any user identity that
/// its client asserts.
pub struct Pki {
    pub(crate) ca: Authority,
    pub(crate) peer_ca: Authority,
    pub(crate) front_proxy_ca: Authority,
    token_key_pem: String,
    encryption: Option<String>,
}

impl std::fmt::Debug for Pki {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pki").finish_non_exhaustive()
    }
}

impl Pki {
    /// Loads each CA (`ca`, `peer-ca` and `front-proxy-ca`, as `.crt` and `.key`), `sa.key` and
    /// `encryption.yaml` from `dir`, generating those that are missing. Without a directory, keys stay in
    /// memory and there is no encryption at rest.
    ///
    /// # Errors
    /// When a file cannot be read, written or parsed, or one of a pair is missing.
    pub fn load_or_create(dir: Option<&Path>) -> Result<Self, Error> {
        let Some(dir) = dir else {
            return Ok(Self {
                ca: Authority::create(CA_NAME)?,
                peer_ca: Authority::create(PEER_CA_NAME)?,
                front_proxy_ca: Authority::create(FRONT_PROXY_CA_NAME)?,
                token_key_pem: new_key("service account key")?.serialize_pem(),
                encryption: None,
            });
        };
        make_dir(dir)?;
        finish_import(dir)?;
        let token_path = dir.join(TOKEN_KEY_FILE);
        let token_key_pem = if token_path.exists() {
            read(&token_path)?
        } else {
            let pem = new_key("service account key")?.serialize_pem();
            write_private(dir, &[(TOKEN_KEY_FILE, &pem)])?;
            pem
        };
        let encryption_path = dir.join(ENCRYPTION_FILE);
        if !encryption_path.exists() {
            write_private(dir, &[(ENCRYPTION_FILE, &encryption::new())])?;
        }
        Ok(Self {
            ca: Authority::load_or_create(dir, "ca", CA_NAME)?,
            peer_ca: Authority::load_or_create(dir, "peer-ca", PEER_CA_NAME)?,
            front_proxy_ca: Authority::load_or_create(dir, "front-proxy-ca", FRONT_PROXY_CA_NAME)?,
            token_key_pem,
            encryption: Some(read(&encryption_path)?),
        })
    }

    /// Signs a message with the cluster CA's key. The message must not be a valid X.509 structure.
    pub(crate) fn sign_message(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        rcgen::SigningKey::sign(self.ca.issuer.key(), message)
            .map_err(|source| certificate_error("CA signature", source))
    }

    /// Loads another server's keys without writing them to disk.
    ///
    /// # Errors
    /// If a key or certificate is invalid.
    pub fn from_keys(keys: &Keys) -> Result<Self, Error> {
        Signer::new(&keys.token_key, "check")?;
        Ok(Self {
            ca: Authority::new(keys.ca.0.clone(), keys.ca.1.clone())?,
            peer_ca: Authority::new(keys.peer_ca.0.clone(), keys.peer_ca.1.clone())?,
            front_proxy_ca: Authority::new(keys.front_proxy_ca.0.clone(), keys.front_proxy_ca.1.clone())?,
            token_key_pem: keys.token_key.clone(),
            encryption: keys.encryption.clone(),
        })
    }

    /// Puts another server's keys into `dir`, where [`Pki::load_or_create`] finds them.
    ///
    /// # Errors
    /// If a key or certificate is invalid, or a file cannot be written.
    pub fn import(dir: &Path, keys: &Keys) -> Result<(), Error> {
        Self::from_keys(keys)?;
        make_dir(dir)?;
        let mut files = vec![
            ("ca.key", keys.ca.1.as_str()),
            ("ca.crt", &keys.ca.0),
            ("peer-ca.key", &keys.peer_ca.1),
            ("peer-ca.crt", &keys.peer_ca.0),
            ("front-proxy-ca.key", &keys.front_proxy_ca.1),
            ("front-proxy-ca.crt", &keys.front_proxy_ca.0),
            (TOKEN_KEY_FILE, &keys.token_key),
        ];
        files.extend(keys.encryption.as_ref().map(|text| (ENCRYPTION_FILE, text.as_str())));
        write_private(dir, &[(IMPORT_FILE, &serde_json::json!(files).to_string())])?;
        finish_import(dir)
    }

    /// Exports the keys for a joining server.
    #[must_use]
    pub fn export_keys(&self) -> Keys {
        let pair = |authority: &Authority| (authority.file_pem.clone(), authority.key_pem.clone());
        Keys {
            ca: pair(&self.ca),
            peer_ca: pair(&self.peer_ca),
            front_proxy_ca: pair(&self.front_proxy_ca),
            token_key: self.token_key_pem.clone(),
            encryption: self.encryption.clone(),
        }
    }

    /// The `EncryptionConfiguration` for encryption at rest, if any.
    #[must_use]
    pub fn encryption_config(&self) -> Option<&str> {
        self.encryption.as_deref()
    }

    /// The cluster CA's certificate, PEM. During a rotation, the previous CA follows it.
    #[must_use]
    pub fn ca_pem(&self) -> &str {
        &self.ca.pem
    }

    /// The peer CA's certificate, PEM.
    #[must_use]
    pub fn peer_ca_pem(&self) -> &str {
        &self.peer_ca.pem
    }

    /// Issues a certificate with which a server authenticates to its peers.
    ///
    /// # Errors
    /// As [`Pki::issue`].
    pub fn issue_peer(&self, request: &CertRequest) -> Result<Credential, Error> {
        self.peer_ca.issue(request)
    }

    /// The front-proxy CA's certificate, PEM.
    #[must_use]
    pub fn front_proxy_ca_pem(&self) -> &str {
        &self.front_proxy_ca.pem
    }

    /// Issues a certificate with which the API server authenticates to extension servers.
    ///
    /// # Errors
    /// As [`Pki::issue`].
    pub fn issue_front_proxy(&self, request: &CertRequest) -> Result<Credential, Error> {
        self.front_proxy_ca.issue(request)
    }

    /// Generates a key and issues a certificate for it from the cluster CA.
    ///
    /// # Errors
    /// If a host name is invalid.
    pub fn issue(&self, request: &CertRequest) -> Result<Credential, Error> {
        self.ca.issue(request)
    }

    /// Signs a CSR with its subject and SANs as requested, and returns the certificate as PEM.
    ///
    /// # Errors
    /// If the request (PKCS#10, PEM) is malformed or asks for something unsupported.
    pub fn sign(&self, request_pem: &str, usage: Usage, lifetime_s: i64) -> Result<String, Error> {
        self.sign_with_uid(request_pem, usage, lifetime_s, None)
    }

    /// Like [`Pki::sign`], but sets `uid` in the subject. A uid in the request is always discarded.
    ///
    /// # Errors
    /// As [`Pki::sign`].
    pub fn sign_with_uid(
        &self,
        request_pem: &str,
        usage: Usage,
        lifetime_s: i64,
        uid: Option<&str>,
    ) -> Result<String, Error> {
        let failed = |source| certificate_error("signing request", source);
        nodes::reject_ambiguous_names(request_pem)?;
        let mut request = CertificateSigningRequestParams::from_der(&nodes::decode_request(request_pem)?)
            .map_err(failed)?;
        let params = &mut request.params;
        let uid_type = DnType::CustomDnType(subject::UID_OID.to_vec());
        params.distinguished_name.remove(uid_type.clone());
        if let Some(uid) = uid {
            params.distinguished_name.push(uid_type, uid);
        }
        set_validity(params, Duration::seconds(lifetime_s));
        params.serial_number = Some(random_serial());
        params.is_ca = IsCa::NoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usage.extended();
        params.use_authority_key_identifier_extension = true;
        Ok(request.signed_by(&self.ca.issuer).map_err(failed)?.pem() + &self.ca.cross_pem)
    }

    /// Returns a signer of ServiceAccount tokens for `issuer` (the `iss` claim).
    ///
    /// # Errors
    /// If the key is neither P-256 nor RSA.
    pub fn token_signer(&self, issuer: &str) -> Result<Signer, Error> {
        Signer::new(&self.token_key_pem, issuer)
    }

    /// Returns a verifier for the tokens of [`Pki::token_signer`].
    ///
    /// # Errors
    /// If the key is neither P-256 nor RSA.
    pub fn token_verifier(&self, issuer: &str) -> Result<Verifier, Error> {
        Verifier::new([self.token_key_pem.as_str()], issuer)
    }
}

impl Authority {
    fn new(pem: String, key_pem: String) -> Result<Self, Error> {
        let failed = |source| certificate_error("CA", source);
        let key = KeyPair::from_pem(&key_pem).map_err(failed)?;
        let issuer = Issuer::from_ca_cert_pem(&pem, key).map_err(failed)?;
        let cross_pem = find_cross_certificate(&pem).unwrap_or_default().to_owned();
        Ok(Self { pem: pem.replace(&cross_pem, ""), file_pem: pem, cross_pem, key_pem, issuer })
    }

    /// Generates the CA `name`. Also returns a certificate for its name and key that this CA has signed.
    pub(crate) fn create_successor(&self, name: &str) -> Result<(Self, String), Error> {
        let new = Self::create(name)?;
        let mut params = Self::params(name);
        params.use_authority_key_identifier_extension = true;
        let cross = params.signed_by(new.issuer.key(), &self.issuer);
        Ok((new, cross.map_err(|source| certificate_error(name, source))?.pem()))
    }

    fn create(name: &str) -> Result<Self, Error> {
        let key = new_key(name)?;
        let cert = Self::params(name).self_signed(&key).map_err(|source| certificate_error(name, source))?;
        Self::new(cert.pem(), key.serialize_pem())
    }

    pub(crate) fn params(name: &str) -> CertificateParams {
        let mut params = CertificateParams::default();
        set_ca_validity(&mut params, Duration::days(CA_DAYS));
        params.serial_number = Some(random_serial());
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
    }

    /// Loads `<file>.crt` and `<file>.key`, or generates both.
    fn load_or_create(dir: &Path, file: &str, name: &str) -> Result<Self, Error> {
        let cert = dir.join(format!("{file}.crt"));
        let key = dir.join(format!("{file}.key"));
        match (cert.exists(), key.exists()) {
            (true, true) => {
                let key_pem = read(&key)?;
                KeyPair::from_pem(&key_pem).map_err(|e| certificate_error(&key.display().to_string(), e))?;
                Self::new(read(&cert)?, key_pem)
            }
            (false, false) => {
                let created = Self::create(name)?;
                let files =
                    [(format!("{file}.key"), &created.key_pem), (format!("{file}.crt"), &created.pem)];
                write_private(dir, &files.each_ref().map(|(name, text)| (name.as_str(), text.as_str())))?;
                Ok(created)
            }
            (true, false) => Err(Error::HalfPair { present: cert, missing: key }),
            (false, true) => Err(Error::HalfPair { present: key, missing: cert }),
        }
    }

    fn issue(&self, request: &CertRequest) -> Result<Credential, Error> {
        let failed = |source| certificate_error(&request.cn, source);
        let key = new_key(&request.cn)?;
        let mut params = request.params()?;
        set_validity(&mut params, Duration::days(LEAF_DAYS));
        params.serial_number = Some(random_serial());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = request.usage.extended();
        params.use_authority_key_identifier_extension = true;
        let cert = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(Credential { cert_pem: cert.pem() + &self.cross_pem, key_pem: key.serialize_pem() })
    }
}

/// Finds a certificate in a CA's file that has the CA's own name, other than the first.
fn find_cross_certificate(file_pem: &str) -> Option<&str> {
    let mut certificates = file_pem.split_inclusive("-----END CERTIFICATE-----\n");
    let name = tls::subject_name(certificates.next()?).ok()?;
    certificates.find(|pem| tls::subject_name(pem).is_ok_and(|other| other == name))
}

/// Completes an interrupted [`Pki::import`], if any.
fn finish_import(dir: &Path) -> Result<(), Error> {
    let path = dir.join(IMPORT_FILE);
    if !path.exists() {
        return Ok(());
    }
    let files: Vec<(String, String)> =
        serde_json::from_str(&read(&path)?).map_err(|error| io_error("read", &path, error.into()))?;
    files.iter().try_for_each(|(name, text)| write_private(dir, &[(name, text)]))?;
    durable::remove_file(&path).map_err(|source| io_error("remove", &path, source))
}

fn make_dir(dir: &Path) -> Result<(), Error> {
    durable::create_dir_all(dir).map_err(|source| io_error("create", dir, source))
}

fn new_key(subject: &str) -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|source| certificate_error(subject, source))
}

/// 127 random bits: unguessable, and positive as RFC 5280 wants serial numbers.
fn random_serial() -> SerialNumber {
    let mut bytes: [u8; 16] = rand::random();
    bytes[0] &= 0x7f;
    SerialNumber::from_slice(&bytes)
}

fn read(path: &Path) -> Result<String, Error> {
    coracle_util::text::read(path).map_err(|source| io_error("read", path, source))
}

/// Writes files with mode 0600, each atomically and durably.
fn write_private(dir: &Path, files: &[(&str, &str)]) -> Result<(), Error> {
    files.iter().try_for_each(|(name, text)| {
        let path = dir.join(name);
        durable::write(&path, text).map_err(|source| io_error("write", &path, source))
    })
}

fn io_error(action: &'static str, path: &Path, source: std::io::Error) -> Error {
    Error::Io { action, path: PathBuf::from(path), source }
}

fn certificate_error(subject: &str, source: rcgen::Error) -> Error {
    Error::Certificate { subject: subject.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use rustls::pki_types::{CertificateDer, pem::PemObject};

    #[test]
    fn identity_of_an_issued_certificate_is_its_subject() {
        let pki = Pki::load_or_create(None).unwrap();
        let cred = pki.issue(&CertRequest::client("system:node:a", Some("system:nodes"))).unwrap();
        let der = CertificateDer::from_pem_slice(cred.cert_pem.as_bytes()).unwrap();
        let subject = subject::Subject::from_certificate(&der).unwrap();
        assert_eq!(subject.user, "system:node:a");
        assert_eq!(subject.groups, ["system:nodes"]);
    }

    #[test]
    fn reload_returns_the_same_ca() {
        let dir = tempfile::tempdir().unwrap();
        let first = Pki::load_or_create(Some(dir.path())).unwrap();
        let second = Pki::load_or_create(Some(dir.path())).unwrap();
        assert_eq!(first.ca_pem(), second.ca_pem());
        assert_eq!(first.token_key_pem, second.token_key_pem);
    }

    #[test]
    fn keys_are_private_files() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        Pki::load_or_create(Some(dir.path())).unwrap();
        for name in ["ca.key", "peer-ca.key", "sa.key"] {
            let mode = fs::metadata(dir.path().join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
    }

    #[test]
    fn exported_keys_can_be_imported_by_another_server() {
        let first = Pki::load_or_create(None).unwrap();
        let dir = tempfile::tempdir().unwrap();
        Pki::import(dir.path(), &first.export_keys()).unwrap();
        let second = Pki::load_or_create(Some(dir.path())).unwrap();
        assert_eq!(second.ca_pem(), first.ca_pem());
        assert_eq!(second.peer_ca_pem(), first.peer_ca_pem());
        assert_eq!(second.token_key_pem, first.token_key_pem);
        let mut broken = first.export_keys();
        broken.peer_ca.1 = "no key".into();
        assert!(Pki::import(dir.path(), &broken).is_err());
        assert!(!format!("{:?}", first.export_keys()).contains("PRIVATE"));
    }

    #[test]
    fn completes_an_interrupted_import() {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = Pki::load_or_create(None).unwrap().export_keys().ca;
        Pki::load_or_create(Some(dir.path())).unwrap();
        let files = serde_json::json!([["ca.key", key], ["ca.crt", cert]]).to_string();
        write_private(dir.path(), &[(IMPORT_FILE, &files), ("ca.key", &key)]).unwrap();
        assert_eq!(Pki::load_or_create(Some(dir.path())).unwrap().export_keys().ca, (cert, key));
        assert!(!dir.path().join(IMPORT_FILE).exists());
    }

    #[test]
    fn rejects_incomplete_key_pair() {
        let dir = tempfile::tempdir().unwrap();
        Pki::load_or_create(Some(dir.path())).unwrap();
        fs::remove_file(dir.path().join("ca.key")).unwrap();
        let error = Pki::load_or_create(Some(dir.path())).unwrap_err();
        assert!(matches!(error, Error::HalfPair { .. }), "{error}");
    }

    #[test]
    fn invalid_key_error_includes_file_name() {
        let dir = tempfile::tempdir().unwrap();
        Pki::load_or_create(Some(dir.path())).unwrap();
        fs::write(dir.path().join("ca.key"), "not a key").unwrap();
        let error = Pki::load_or_create(Some(dir.path())).unwrap_err();
        assert!(error.to_string().contains("ca.key"), "{error}");
    }

    #[test]
    fn signed_certificate_matches_the_requester_key() {
        let pki = Pki::load_or_create(None).unwrap();
        let wanted = CertRequest {
            sans: vec!["n1".into()],
            ..CertRequest::client("system:node:n1", Some("system:nodes"))
        };
        let (request, key_pem) = wanted.to_pkcs10().unwrap();
        let cert_pem = pki.sign(&request, Usage::Server, 3600).unwrap();
        let (begins, ends) = tls::validity(&cert_pem).unwrap();
        assert_eq!(ends - begins, 3600 + 5 * 60);
        let identity = tls::Identity::new(&Credential { cert_pem: cert_pem.clone(), key_pem }).unwrap();
        let another = pki.issue(&wanted).unwrap();
        identity.replace(&another).unwrap();
        assert!(
            identity.replace(&Credential { cert_pem, key_pem: another.key_pem }).is_err(),
            "the key does not match the certificate"
        );
        assert!(pki.sign("nonsense", Usage::Client, 60).is_err());
    }
}

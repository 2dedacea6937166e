//! The address and the credentials of a server.

use std::path::PathBuf;

use clap::Args;
use sierradb_io::Io;
use sierradb_net::{Endpoint, RespClient, RespError, TlsFiles};

use crate::base::config::parse_path;

const DEFAULT_SERVER: &str = "127.0.0.1:9090";

/// How to reach a server and log in.
#[derive(Debug, Clone, Default, Args)]
pub struct ServerArgs {
    /// Client address of the server [default: from the local configuration, else 127.0.0.1:9090]
    #[arg(short, long, value_name = "HOST:PORT")]
    pub server: Option<String>,
    /// User to log in as [default: default]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Password to log in with [default: from the local configuration, unless --server is given]
    #[arg(long, value_name = "PASSWORD", env = "SIERRA_AUTH_PASSWORD", hide_env_values = true)]
    pub password: Option<String>,
    /// File that holds the password, which then takes the place of --password
    #[arg(long, value_name = "FILE", value_parser = parse_path)]
    pub password_file: Option<String>,
    /// Server configuration file to take the address and password from [default: ./sierra.toml, else ~/.config/sierradb/sierra.toml]
    #[arg(long, value_name = "FILE", value_parser = parse_path)]
    pub config: Option<String>,
    /// Connect with TLS, and trust the CA certificates in this PEM file
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Client certificate (PEM), for a server that requires one
    #[arg(long, value_name = "FILE", requires = "cacert", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Whether the server was found in the settings of this machine, and not named with `--server`.
    #[arg(skip)]
    pub is_from_settings: bool,

    /// The server's HTTP address, from the local configuration.
    #[arg(skip)]
    pub http_address: Option<String>,
}

impl ServerArgs {
    pub(crate) fn address(&self) -> &str {
        self.server.as_deref().unwrap_or(DEFAULT_SERVER)
    }

    pub(crate) fn endpoint(&self) -> Endpoint {
        let Self { user, password, cacert, cert, key, .. } = self.clone();
        let files = TlsFiles { certificate: cert, key, authorities: cacert };
        let tls = files.authorities.is_some().then_some(files);
        Endpoint { address: self.address().to_owned(), user, password, tls, tls_name: None }
    }

    pub(crate) async fn connect(&self, io: &Io) -> Result<RespClient, RespError> {
        RespClient::connect(io, &self.endpoint()).await
    }
}

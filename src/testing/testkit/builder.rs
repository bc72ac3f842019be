//! The options of a cluster.

use crate::attack::{Attack, CreateBehaviour};
use crate::cluster::{Cluster, CreateService, create_service};
use crate::settings::{Setting, default_parameters, write_files};
use crate::temporary::temporary_directory;
use crate::{ClusterError, Network};
use quorate_byzantine::{Behaviour, Collusion, find_behaviour};
use quorate_config::{InitOptions, Ports, ports};
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::sync::Mutex;
use quorate_core::types::MIN_REPLICAS;
use quorate_kv::KeyValue;
use quorate_message::Parameters;
use quorate_node::NodeError;
use quorate_service::Service;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;

/// Maximum attempts to start the cluster. An attempt can fail because another process takes one of
/// the chosen ports before the replica listens on it.
const MAX_ATTEMPTS: usize = 8;

/// Options of a [`Cluster`].
#[must_use]
pub struct ClusterBuilder {
    options: InitOptions,
    parties: Option<Vec<String>>,
    settings: Vec<Setting>,
    attackers: Vec<(u16, Attacker)>,
    service: CreateService,
    has_network: bool,
    allows_divergence: bool,
    allows_idle: bool,
}

quorate_core::debug_as_name!(ClusterBuilder);

enum Attacker {
    Named(String),
    Own(CreateBehaviour),
}

impl ClusterBuilder {
    pub(crate) fn new() -> ClusterBuilder {
        ClusterBuilder {
            options: InitOptions {
                clients: 4,
                parameters: default_parameters(),
                ..InitOptions::default()
            },
            parties: None,
            settings: Vec::new(),
            attackers: Vec::new(),
            service: Arc::new(|| Arc::new(KeyValue)),
            has_network: false,
            allows_divergence: false,
            allows_idle: false,
        }
    }

    /// Sets the number of replicas of a cluster without parties. Default: 4.
    pub fn replicas(mut self, replicas: u16) -> ClusterBuilder {
        self.options.replicas = replicas;
        self
    }

    /// Sets the number of clients that have all rights and belong to no party. Default: 4.
    pub fn clients(mut self, clients: u32) -> ClusterBuilder {
        self.options.clients = clients;
        self
    }

    /// Makes the cluster shared by these parties (organisations), of which there must be at least
    /// four. Each party gets one replica, numbered in this order, and a client of its own: see
    /// [`Cluster::party`].
    pub fn parties(mut self, names: impl IntoIterator<Item: AsRef<str>>) -> ClusterBuilder {
        self.parties = Some(names.into_iter().map(|name| name.as_ref().to_owned()).collect());
        self
    }

    /// Makes a replica misbehave in the named way from its start; [`Cluster::corrupt`] does so
    /// later, and explains the details. All byzantine replicas of the cluster collude.
    pub fn byzantine(mut self, id: u16, behaviour: &str) -> ClusterBuilder {
        self.attackers.push((id, Attacker::Named(behaviour.to_owned())));
        self
    }

    /// Makes a replica byzantine with a behaviour of your own. `create` is called each time the
    /// replica starts, and may capture parameters for the behaviour.
    pub fn behaviour(
        mut self,
        id: u16,
        create: impl Fn() -> Box<dyn Behaviour> + Send + Sync + 'static,
    ) -> ClusterBuilder {
        self.attackers.push((id, Attacker::Own(Arc::new(create))));
        self
    }

    /// Sets all parameters of the cluster, except those that [`ClusterBuilder::set`] names.
    #[doc(hidden)]
    pub fn parameters(mut self, parameters: Parameters) -> ClusterBuilder {
        self.options.parameters = parameters;
        self
    }

    /// Sets a parameter of the cluster, such as `("checkpoint_interval", 8)`, or a setting of all
    /// replicas, such as `("view_change_timeout", "3s")`. See `docs/reference/configuration.md`.
    ///
    /// Three defaults differ from those of a real cluster, so that a test can wipe disks quickly:
    /// `checkpoint_interval` is 16, `window` is 32, and `recovery_spacing` is 0.
    pub fn set(mut self, name: &str, value: impl Display) -> ClusterBuilder {
        self.settings.push(Setting::new(name, value));
        self
    }

    /// Sets the replicated service. Default: the key-value service.
    ///
    /// As in production, each replica gets an instance of its own from `create`, and a new one each
    /// time that it starts.
    pub fn service<S: Service>(
        mut self,
        create: impl Fn() -> S + Send + Sync + 'static,
    ) -> ClusterBuilder {
        self.service = create_service(create);
        self
    }

    /// Routes all connections through a [`Network`], which the test can delay and partition.
    pub fn controlled_network(mut self) -> ClusterBuilder {
        self.has_network = true;
        self
    }

    /// Lets [`Cluster::shutdown`] pass even if correct replicas have different states.
    pub fn allow_divergence(mut self) -> ClusterBuilder {
        self.allows_divergence = true;
        self
    }

    /// Lets [`Cluster::shutdown`] pass even if a byzantine replica has not deviated from the
    /// protocol while it served the application.
    pub fn allow_idle(mut self) -> ClusterBuilder {
        self.allows_idle = true;
        self
    }

    /// Starts all replicas on the current runtime, and waits until they are ready.
    pub async fn start(self) -> Result<Cluster, ClusterError> {
        let mut attempts = 1;
        loop {
            let mut cluster = self.create()?;
            match cluster.start_all().await {
                Ok(()) => return Ok(cluster),
                Err(ClusterError::Node { error: NodeError::Listen { .. }, .. })
                    if attempts < MAX_ATTEMPTS =>
                {
                    attempts += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn options_with_parties(&self) -> Result<InitOptions, ClusterError> {
        let options = self.options.clone();
        if options.replicas < MIN_REPLICAS {
            return Err(ClusterError::Options(format!("use at least {MIN_REPLICAS} replicas")));
        }
        let Some(names) = &self.parties else { return Ok(options) };
        if options.replicas != MIN_REPLICAS && usize::from(options.replicas) != names.len() {
            let problem = "each party has one replica: omit ClusterBuilder::replicas";
            return Err(ClusterError::Options(problem.to_owned()));
        }
        let names: Result<Vec<Name>, _> = names.iter().map(|name| name.parse()).collect();
        let names = names.map_err(|error| ClusterError::Parties(error.to_string()))?;
        options.with_parties(&names).map_err(|error| ClusterError::Parties(error.to_string()))
    }
}

/// For Quorate's own tests, which also change files and start replicas in unusual ways.
#[doc(hidden)]
impl ClusterBuilder {
    /// Sets the options with which the cluster's files are created. The directory in `options` is
    /// ignored in favour of a temporary one, and free ports are chosen unless `options` lists them
    /// explicitly.
    pub fn init_options(self, options: InitOptions) -> ClusterBuilder {
        ClusterBuilder { options, ..self }
    }

    /// Writes the files, and starts no replica.
    pub fn create(&self) -> Result<Cluster, ClusterError> {
        let directory = temporary_directory()?;
        let mut options = self.options_with_parties()?;
        let count = usize::from(options.replicas);
        options.directory = directory.path().join("cluster");
        if let Ports::From(_) = options.ports {
            options.ports = Ports::Given(ports::free(count));
        }
        let parties = options.parties.iter().map(|(name, _)| name.clone()).collect();
        let mut layout = write_files(options, &self.settings)?;
        let network = self.has_network.then(|| Network::interpose(&mut layout)).transpose()?;
        let seed = getrandom::u64().map_err(io::Error::other)?;
        let mut cluster = Cluster {
            nodes: BTreeMap::new(),
            witnesses: (0..).zip((0..count).map(|_| Arc::default())).collect(),
            layout,
            parties,
            network,
            attacks: Vec::new(),
            crashes: Vec::new(),
            collusion: Arc::new(Mutex::new(Collusion::new(&mut Random::new(seed)))),
            services: vec![Arc::clone(&self.service); count],
            allows_divergence: self.allows_divergence,
            allows_idle: self.allows_idle,
            next_client: Default::default(),
            _directory: directory,
        };
        for (id, attacker) in &self.attackers {
            if cluster.has_fault(*id, |faults| faults.was_corrupt) {
                let problem = format!("replica {id} has two behaviours: name it once");
                return Err(ClusterError::Options(problem));
            }
            let attack = match attacker {
                Attacker::Named(name) => Attack::of(find_behaviour(name)?),
                Attacker::Own(create) => Attack::new(None, Arc::clone(create)),
            };
            cluster.begin_attack(*id, attack)?;
        }
        Ok(cluster)
    }
}

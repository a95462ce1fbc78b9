//! Clusters of three servers on this machine. `scripts/servers/own.sh` runs each of them.

use std::{
    io::{BufRead, BufReader},
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
};

type Variables = Vec<(&'static str, String)>;

/// Ends its processes when it is dropped.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) urls: Vec<String>,
    nodes: Vec<Child>,
    /// Erlang's port mapper, which has to outlive each node.
    mapper: Option<Child>,
}

fn free_ports<const N: usize>() -> [u16; N] {
    let sockets = [(); N].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    sockets.map(|socket| socket.local_addr().expect("an address").port())
}

impl Cluster {
    pub(crate) fn nats(directory: &Path) -> Self {
        let [a, b, c, peers @ ..] = free_ports::<6>();
        let routes = peers.map(|port| format!("\"nats://127.0.0.1:{port}\"")).join(",");
        Self::default().start("nats", directory, [a, b, c], |node| {
            let cluster = format!("name: outbox, listen: \"127.0.0.1:{}\", routes: [{routes}]", peers[node]);
            vec![("OWN_SETTINGS", format!("server_name: \"{node}\"\ncluster {{ {cluster} }}"))]
        })
    }

    pub(crate) fn kafka(directory: &Path) -> Self {
        let [a, b, c, peers @ ..] = free_ports::<6>();
        let voters = [0, 1, 2].map(|node| format!("{node}@127.0.0.1:{}", peers[node])).join(",");
        Self::default().start("kafka", directory, [a, b, c], |node| {
            let settings = format!(
                "node.id={node}
                controller.quorum.voters={voters}
                listeners=CLIENTS://127.0.0.1:{{port}},CONTROLLER://127.0.0.1:{}
                num.partitions=6
                default.replication.factor=3
                offsets.topic.replication.factor=3
                min.insync.replicas=2",
                peers[node]
            );
            vec![("OWN_SETTINGS", settings)]
        })
    }

    pub(crate) fn rabbitmq(directory: &Path) -> Self {
        let [a, b, c, mapper] = free_ports();
        let mut cluster = Self::default();
        let arguments = ["-address", "127.0.0.1", "-port", &mapper.to_string()];
        cluster.mapper = Some(Command::new("epmd").args(arguments).spawn().expect("Erlang's epmd"));
        let nodes = [0, 1, 2]
            .map(|node| format!("cluster_formation.classic_config.nodes.{node} = node{node}@localhost"));
        let settings =
            format!("cluster_formation.peer_discovery_backend = classic_config\n{}", nodes.join("\n"));
        let cookie = format!("-setcookie c{:x}", fastrand::u128(..));
        cluster.start("rabbitmq", directory, [a, b, c], |node| {
            vec![
                ("OWN_SETTINGS", settings.clone()),
                ("OWN_NODE", format!("node{node}")),
                ("OWN_MAPPER_PORT", mapper.to_string()),
                ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", cookie.clone()),
            ]
        })
    }

    fn start(
        mut self,
        name: &str,
        directory: &Path,
        ports: [u16; 3],
        variables: impl Fn(usize) -> Variables,
    ) -> Self {
        let password = format!("p{:x}", fastrand::u128(..));
        for (node, port) in ports.into_iter().enumerate() {
            let home = directory.join(format!("{name}-{node}"));
            std::fs::create_dir_all(&home)
                .and_then(|()| std::fs::write(home.join("password"), &password))
                .expect("a directory");
            let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/servers/own.sh"));
            script.args([name, &port.to_string()]).arg(home).envs(variables(node)).env("OWN_SIGNAL", "KILL");
            self.nodes.push(script.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("bash"));
        }
        for node in &mut self.nodes {
            let url = BufReader::new(node.stdout.take().expect("a pipe")).lines().next();
            self.urls.push(url.and_then(Result::ok).expect("a server that starts"));
        }
        self
    }

    /// Ends a server with SIGKILL.
    pub(crate) fn kill(&mut self, node: usize) {
        end(self.nodes.remove(node));
    }
}

fn end(mut process: Child) {
    drop(Command::new("kill").arg(process.id().to_string()).status());
    drop(process.wait());
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.drain(..).chain(self.mapper.take()).for_each(end);
    }
}

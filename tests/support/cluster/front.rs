//! Where the clients of a test connect: to a node, or with `KV_TEST_PROXY=1` to `kv-node proxy`.

use super::{Cluster, Proxy};

/// Whether [`Cluster::front`] leads to a proxy.
pub fn uses_proxy() -> bool {
    std::env::var("KV_TEST_PROXY").is_ok_and(|value| value == "1")
}

impl Cluster {
    /// The address for a client that does not care which node serves it: that of the node `id`, or
    /// with `KV_TEST_PROXY=1` that of a proxy, which starts at the first call.
    pub fn front(&self, id: usize) -> String {
        if !uses_proxy() {
            return self.address(id);
        }

        let proxy = self.front.get_or_init(|| {
            let proxy = Proxy::start(self, &[]);
            // Waits until it listens.
            proxy.connect();
            proxy
        });
        proxy.address.to_string()
    }

    /// The log of what listens at that address.
    pub fn front_log(&self, id: usize) -> String {
        self.front.get().map_or_else(|| self.log(id), Proxy::log)
    }
}

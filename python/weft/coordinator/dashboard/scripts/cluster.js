const showCluster = (cluster) => {
  say("name", cluster.name === null ? "Weft" : cluster.name);
  document.title = `${cluster.troubles.length ? "trouble · " : ""}${cluster.name === null ? "no cluster yet" : cluster.name} · Weft`;
  say("about", `Weft ${cluster.version}, log position ${count(cluster.position)}`);
  const away = cluster.nodes - cluster.nodes_online;
  at("nodes").replaceChildren(String(cluster.nodes), make("small", !cluster.nodes ? "none yet" : away ? `${away} not online` : "all online"));
  at("memory").replaceChildren(size(cluster.held_bytes), make("small", `of ${size(cluster.lent_bytes)} lent`));
  at("objects").replaceChildren(count(cluster.objects),
    make("small", !cluster.objects ? "none yet" : cluster.objects_short ? `${cluster.objects_short} under-replicated` : "fully replicated"));
  at("faults").replaceChildren(count(cluster.faults_per_s),
    make("small", cluster.fault_us_mean ? `${count(cluster.fault_us_mean)} µs each` : "none so far"));
  at("transfers").replaceChildren(count(cluster.transfers_per_s), make("small", `${size(cluster.bytes_per_s)}/s`));
};

const showCoordinators = (coordinators) => {
  at("coordinators").hidden = false;
  fill(at("coordinator-rows"), coordinators, (one) => one.address, (one) => [
    { label: "Address", text: one.address },
    { label: "Role", text: one.role, tone: ["writer", "follower"].includes(one.role) ? "good" : "bad" },
    { label: "Machine", text: one.is_removed ? "removed" : one.nodes.join(", ") || "no node", more: one.key ? `key ${one.key}` : "" },
  ]);
};

const showUsers = (users) => {
  at("users").hidden = !users.length;
  const total = users.reduce((sum, one) => sum + one.held_bytes, 0);
  fill(at("user-rows"), users, (one) => one.user || "", (one) => [
    { label: "User", text: one.user || "not reported", more: one.hosts.length ? `on ${one.hosts.join(", ")}` : "" },
    { label: "Memory", text: size(one.held_bytes), share: one.held_bytes / total },
    { label: "Regions", text: count(one.regions), number: true },
  ]);
};

const showCaches = (caches) => {
  at("caches").hidden = !caches.length;
  fill(at("cache-rows"), caches, (cache) => cache.name, ({ name, size_bytes, counts }) => [
    { label: "Name", text: name },
    { label: "Used", text: size(counts.used_bytes) + (size_bytes ? ` of ${size(size_bytes)}` : "") },
    { label: "Blocks", text: count(counts.blocks) },
    { label: "Hits", text: count(counts.hits),
      more: counts.hits ? `${Math.round(100 * counts.hits / (counts.hits + counts.misses))}%` : "" },
    { label: "Misses", text: count(counts.misses) },
    { label: "From source", text: counts.source_bytes ? size(counts.source_bytes) : "" },
    { label: "Evicted", text: count(counts.evictions) },
    { label: "Oldest block", text: counts.blocks ? `idle for ${count(Math.floor(counts.oldest_ms / 1000))} s` : "" },
  ]);
};

// The totals, and the tables of coordinators, users and caches.
const showTile = (id, figure, note, tone) => at(id).replaceChildren(figure, make("small", note, tone));

const showObjects = (cluster, condition) => {
  if (!cluster.objects) {
    showTile("objects", "0", "none yet");
    return;
  }
  const short = cluster.objects_short && `${count(cluster.objects_short)} under-replicated`;
  showTile("objects", count(cluster.objects), listed([condition, short]), toneOf(condition));
};

const showCluster = (cluster) => {
  say("name", cluster.name ?? "Weft");
  say("about", `Weft ${cluster.version}, log position ${count(cluster.position)}`);
  const away = cluster.nodes - cluster.nodes_online;
  const presence = away ? `${cluster.nodes_online} online` : "all online";
  showTile("nodes", String(cluster.nodes), cluster.nodes ? presence : "none yet");
  showTile("memory", size(cluster.held_bytes), `of ${size(cluster.lent_bytes)} lent${away ? " by those online" : ""}`);
  showObjects(cluster, cluster.objects_condition ?? "unknown");
  const faultTime = cluster.fault_us_mean ? `${count(cluster.fault_us_mean)} µs each` : "none so far";
  showTile("faults", count(cluster.faults_per_s), faultTime);
  showTile("transfers", count(cluster.transfers_per_s), `${size(cluster.bytes_per_s)}/s`);
};

const showCoordinators = (coordinators) => {
  at("coordinators").hidden = !coordinators.length;
  fill(at("coordinator-rows"), coordinators, (one) => one.address, (one) => [
    { label: "Address", text: one.address },
    { label: "Role", text: one.trouble ?? one.role, tone: one.trouble ? "bad" : toneOf(one.role) },
    {
      label: "Machine",
      text: one.is_removed ? "removed" : one.nodes.join(", ") || "no node",
      more: one.key ? `key ${one.key}` : "",
    },
  ]);
};

// The bar is the share of the user's quota, or without one, of what all users hold.
const userMemoryCell = (user, totalBytes) => {
  const hasQuota = Number.isInteger(user.quota_bytes);
  return {
    label: "Memory",
    text: size(user.held_bytes) + (hasQuota ? ` of a quota of ${size(user.quota_bytes)}` : ""),
    share: shareOf(user.held_bytes, hasQuota ? user.quota_bytes : totalBytes),
  };
};

const showUsers = (users) => {
  at("users").hidden = !users.length;
  const totalBytes = users.reduce((sum, one) => sum + one.held_bytes, 0);
  fill(at("user-rows"), users, (one) => one.user || "", (one) => [
    { label: "User", text: one.user || "not reported", more: one.hosts.length ? `on ${one.hosts.join(", ")}` : "" },
    userMemoryCell(one, totalBytes),
    { label: "Caches", text: one.cache_bytes ? size(one.cache_bytes) : ABSENT, number: true },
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

// A part of the region may be only on machines that do not answer.
const isMissing = (region) => region.unreachable ?? region.silent.length >= region.replicas;

// A job's row stands for its regions, unless one of them has a problem.
const showRegions = () => {
  const jobs = new Set((known.jobs || []).map((job) => job.name));
  const all = known.regions || [];
  const regions = all.filter((region) =>
    !jobs.has(region.name.replace(/\/[^/]*$/, "")) || region.silent.length || TONE[region.state] === "bad");
  say("regions-count", !all.length ? "none yet: create one with `weft region create NAME SIZE`" : [
    known.cluster.regions > all.length && `${count(all.length)} of ${count(known.cluster.regions)} shown`,
    all.length > regions.length && `${count(all.length - regions.length)} used by jobs`].filter(Boolean).join(", "));
  const hottest = Math.max(1, ...regions.map((region) => region.faults_per_s));
  fill(at("region-rows"), regions, (region) => region.name, (region) => [
    { label: "Name", text: region.alias || region.name, opens: "region",
      more: region.name.startsWith("guest/") ? (region.holders.length ? "a virtual machine" : "a saved virtual machine") : region.array || "" },
    { label: "State", text: (isMissing(region) ? "unreachable" : region.state) + (region.sealed ? ", sealed" : ""),
      tone: isMissing(region) ? "bad" : region.silent.length ? "warn" : TONE[region.state],
      more: region.error || (region.silent.length ? `no response from ${region.silent.slice(0, 3).join(", ")}${
        region.silent.length > 3 ? ` and ${region.silent.length - 3} more` : ""}` : "")
        || (region.extents_lost ? `${many(region.extents_lost, "extent")} lost` : "")
        || (region.extents_copied ? `${many(region.extents_copied, "extent")} being copied` : "") },
    { label: "Size", text: size(region.size_bytes), number: true },
    { label: "Lenders", text: many(region.lenders, "machine"), more: region.replicas > 1 ? `${region.replicas} replicas` : "" },
    { label: "Attached", text: region.holders.join(", ") || "–", more: whereItIs(region) },
    region.holders.length ? { label: "Faults/s", text: count(region.faults_per_s), share: region.faults_per_s / hottest }
      : { label: "Faults/s", text: "–" },
    { label: "Traffic", text: region.bytes_per_s ? `${size(region.bytes_per_s)}/s` : "–", number: true },
  ]);
};

// Where the programs that have a region attached have its pages.
const whereItIs = (region) => {
  if (!region.compressed_bytes) return region.local_bytes ? `${size(region.local_bytes)} local` : "";
  const less = (bytes) => size(Math.max(0, bytes - region.compressed_memory_bytes));
  return `${less(region.local_bytes)} uncompressed, ${size(region.compressed_bytes)} compressed (saves ${
    less(region.compressed_bytes)}), ${size(region.away_bytes)} remote`;
};

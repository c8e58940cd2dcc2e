// What a click on a machine or a region shows. It is asked for once, and again with each click.
const DETAIL = {
  region: async (name) => {
    const region = await fetchJson(`regions/${encodeURIComponent(name)}`);
    const extents = region.layout.bands.flatMap((band) => band.extents);
    const programs = region.attachments.map((one) => `${one.mode} by ${one.holder}`
      + (one.reported ? `, ${size(one.reported.resident_bytes)} local, ${count(one.reported.remote_faults)} faults took ${(one.reported.remote_fault_us_sum / 1e6).toFixed(1)} s` : ""));
    return {
      text: [region.error, programs.length ? `Attached: ${programs.join("; ")}.` : "No program has it attached."].filter(Boolean).join(" "),
      part: "Extent",
      parts: extents.map((one) => ({ key: String(one.index), size: one.stripes * region.layout.stripe_bytes,
        where: one.replicas.map((replica) => replica.node_id).join(", ") || "lost" })),
    };
  },
  machine: async (name) => {
    const memory = await fetchJson(`nodes/${encodeURIComponent(name)}/memory`);
    const alone = Object.entries(memory.alone);
    return {
      text: `Stores ${many(memory.extents, "extent")}, ${size(memory.held_bytes)}.`
        + (alone.length ? " These have no other replica:" : " Nothing is lost if it fails."),
      part: "Region",
      parts: alone.map(([region, extents]) => ({ key: region, where: many(extents, "extent"), size: null })),
    };
  },
};
const fetchJson = async (path) => {
  const answer = await fetch(path, { headers: token ? { Authorization: `Bearer ${token}` } : {}, cache: "no-store" });
  const body = await answer.json();
  if (!answer.ok) throw new Error(body.error || body.detail || answer.statusText);
  return body;
};
const open = async (kind, name) => {
  let found;
  try {
    found = await DETAIL[kind](name);
  } catch (error) {
    found = { text: error.message, part: "Part", parts: [] };
  }
  say("detail-title", name);
  say("detail-text", found.text);
  say("part-title", found.part);
  fill(at("part-rows"), found.parts, (part) => part.key, (part) => [
    { label: found.part, text: part.key }, { label: "Location", text: part.where },
    { label: "Size", text: part.size === null ? "" : size(part.size), number: true } ]);
  const lines = (known.log || []).filter((line) => line.about === name).reverse();
  at("detail-log").replaceChildren(...lines.map(logLine));
  at("detail").hidden = false;
  at("detail").focus();
};
document.addEventListener("click", (event) => {
  const kind = event.target.dataset.opens;
  if (kind) open(kind, event.target.textContent);
});
at("close").addEventListener("click", () => { at("detail").hidden = true; });

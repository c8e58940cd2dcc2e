// The log's newest events, and its replicas.
const logLine = (line) => {
  const item = make("li");
  const when = make("time", timeOfDay(line.at_ms), "quiet");
  when.dateTime = new Date(line.at_ms).toISOString();
  const what = make("span");
  what.append(line.kind, " ", make("strong", line.about));
  item.append(when, make("span", String(line.position), "quiet"), what);
  return item;
};

const showLog = (lines) => {
  say("log-count", lines.length ? "" : "no events yet");
  at("log").replaceChildren(...lines.slice().reverse().map(logLine));
};

const showLedger = (ledger) => {
  const behind = ledger.committed_position - ledger.available_position;
  say("ledger", !ledger.layers.length ? "The log is stored only in the coordinator's journal. Configure data availability layers to replicate it."
    : `${behind ? many(behind, "batch", "batches") + " not replicated yet" : "Every batch is replicated"}. State: ${ledger.da_state}.`
      + (ledger.pending ? ` ${many(ledger.pending, "blob")} waiting for the primary layer.` : ""));
  at("layers").hidden = !ledger.layers.length;
  fill(at("layer-rows"), ledger.layers, (layer) => layer.role, (layer) => [
    { label: "Layer", text: layer.role, more: layer.is_active ? "active" : "" },
    { label: "State", text: layer.health || "not checked yet", tone: layer.is_healthy ? "good" : "bad", more: layer.trouble || "" },
    { label: "Stored in", text: layer.name },
  ]);
};

const known = {};

const show = (part) => {
  Object.assign(known, part);
  if (part.cluster) showCluster(part.cluster);
  if (part.history) showHistory(part.history);
  if (part.jobs) showJobs(part.jobs);
  if (part.coordinators) showCoordinators(part.coordinators);
  if (part.users) showUsers(part.users);
  if (part.failed_jobs) showFailedJobs(part.failed_jobs);
  if (part.nodes || part.busy || part.loads) showMachines();
  if (part.regions || part.jobs) showRegions();
  if (part.caches) showCaches(part.caches);
  if (part.log) showLog(part.log);
  if (part.ledger) showLedger(part.ledger);
  if (part.receipts) showReceipts(part.receipts);
  at("shown").hidden = false;
};

const tell = (text, tone, isLive = false) => {
  say("state", text);
  at("state").className = tone;
  document.body.classList.toggle("stale", !isLive);
};

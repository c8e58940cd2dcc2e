// Shows the overview. Its first part has every list, and each later one those that have changed.
const known = {};
const VIEWS = [itemsView, risksView, panelView];

const showOverview = (part) => {
  Object.assign(known, part);
  showCluster(known.cluster);
  if (part.history) showHistory(part.history);
  if (part.jobs) showJobs(part.jobs);
  if (part.coordinators) showCoordinators(part.coordinators);
  if (part.users) showUsers(part.users);
  if (part.failed_jobs) showFailedJobs(part.failed_jobs);
  if (part.nodes || part.busy || part.loads) showMachines();
  if (part.caches) showCaches(part.caches);
  if (part.log) showLog(part.log);
  if (part.ledger) showLedger(part.ledger);
  if (part.receipts) showReceipts(part.receipts);
  at("shown").hidden = false;
};

// A tab that no one sees costs the coordinator no requests.
const refreshViews = () => {
  if (document.hidden) return;
  for (const view of VIEWS) view.refresh();
};
document.addEventListener("visibilitychange", refreshViews);

// Without the coordinator, nothing is known of the data's health.
const forgetHealth = (error) => {
  for (const view of VIEWS) {
    view.cancel();
    view.showFailure(error);
  }
  if (known.cluster) showObjects(known.cluster, "unknown");
};

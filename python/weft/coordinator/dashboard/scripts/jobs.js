// The jobs of `weft run`.
const showJobs = (jobs) => {
  at("jobs").hidden = !jobs.length;
  fill(at("job-rows"), jobs, (job) => job.name, (job) => [
    { label: "Command", text: job.command, more: job.holder },
    { label: "Budget", text: size(job.budget_bytes), number: true },
    { label: "Local", text: size(job.local_bytes), number: true },
    { label: "Compressed", text: size(job.compressed_bytes), number: true },
    { label: "Remote", text: size(job.remote_bytes), number: true },
    { label: "Stalled", text: `${Math.round(job.stalled * 100)}%`, share: job.stalled, tone: job.stalled >= 0.5 ? "warn" : "" },
  ]);
};

const showFailedJobs = (jobs) => {
  at("failed").hidden = !jobs.length;
  fill(at("failed-rows"), jobs, (job) => job.name, (job) => [
    { label: "Command", text: job.command, more: job.holder },
    { label: "Ended", text: timeOfDay(job.at_ms) },
    { label: "Cause", text: job.cause },
  ]);
};

// The committee of coordinators, and the receipts that it signs.
const MEMBER = { self: ["this coordinator", "good"], connected: ["connected", "good"], unknown: ["not contacted yet", "quiet"],
  disconnected: ["unreachable", "warn"], failed: ["unreachable", "bad"] };

const showReceipts = ({ committee, requested, signed, newest }) => {
  at("receipts").hidden = false;
  say("receipts-count", requested ? `${count(requested)} requested, ${count(signed)} signed`
    : "none yet: run `weft receipt request WORKLOAD`");
  say("committee", `${committee.threshold} of ${committee.members.length} coordinators must sign. This is epoch ${committee.epoch}.`);
  fill(at("committee-rows"), committee.members, (member) => member.public_key, (member) => [
    { label: "Coordinator", text: member.address },
    member.fault ? { label: "State", text: "faulty", tone: "bad", more: member.fault }
      : { label: "State", text: MEMBER[member.state][0], tone: MEMBER[member.state][1] },
  ]);
  fill(at("receipt-rows"), newest.slice().reverse(), (receipt) => String(receipt.number), (receipt) => [
    { label: "Receipt", text: count(receipt.number) },
    { label: "Workload", text: `${receipt.workload_id.slice(0, 16)}…` },
    { label: "Placed on", text: receipt.nodes.join(", ") },
    receipt.epoch === null ? { label: "State", text: "not signed yet", tone: "warn" } : { label: "State", text: "signed", tone: "good" },
  ]);
};

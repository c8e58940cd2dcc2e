// The table of items. The coordinator searches, sorts and pages them.
const activityWords = (item) => listed([
  item.faults_per_s && `${count(item.faults_per_s)} faults/s`,
  item.bytes_per_s && `${size(item.bytes_per_s)}/s`,
]);

const itemCells = (item) => [
  { label: "Name", text: item.name, opens: "item", more: item.description },
  { label: "Kind", text: listed([item.kind, item.sealed && "sealed"]) },
  { label: "Condition", text: item.condition, tone: toneOf(item.condition), more: item.reason },
  { label: "Owner", text: item.owner ?? "not reported" },
  { label: "Age", text: duration(item.age_ms) },
  { label: "Last use", text: lastUse(item), more: activityWords(item) },
  { label: "Size", text: size(item.size_bytes), number: true, more: item.replicas > 1 ? `${item.replicas} replicas` : "" },
];

const itemsPath = () => {
  const query = new URLSearchParams({
    search: at("search").value.trim(),
    order: at("order").value,
    reverse: at("reverse").checked,
    offset: itemPages.offset,
    limit: PAGE_ROWS,
  });
  return `items?${query}`;
};

const countWords = ({ matching, total }) => {
  if (!total) return "none yet: create one with `weft region create NAME SIZE`";
  return matching < total ? `${count(matching)} of ${count(total)} found` : count(total);
};

const showItems = (page) => {
  const askedOffset = itemPages.offset;
  itemPages.show(page.matching);
  if (itemPages.offset !== askedOffset) {
    itemsView.restart();
    return;
  }
  say("items-count", countWords(page), "quiet");
  fill(at("item-rows"), page.items, (item) => `${item.kind} ${item.name}`, itemCells);
};

const showItemsFailure = (error) => {
  say("items-count", `unknown: ${causeOf(error)}`, "warn");
  at("item-rows").replaceChildren();
  at("item-pages").hidden = true;
};

const itemsView = new View({ path: itemsPath, show: showItems, showFailure: showItemsFailure });
const itemPages = new Pages("item-pages", () => itemsView.restart());

for (const id of ["search", "order", "reverse"]) {
  at(id).addEventListener("input", () => {
    itemPages.offset = 0;
    itemsView.restart();
  });
}

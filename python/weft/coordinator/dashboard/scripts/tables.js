// Tables. A cell has a `label` and a `text`, and may have:
//   tone     the colour of the text
//   more     a second, quieter line
//   share    a bar, from 0 to 1
//   number   whether it is aligned to the right
//   opens    "machine" or "item": the text is the name of one, and a click opens its panel
const cellContent = (cell) => {
  const content = make("div");
  if (cell.share !== undefined) {
    const bar = make("progress");
    bar.max = 1;
    bar.value = cell.share;
    bar.setAttribute("aria-label", cell.label);
    content.append(bar);
  }
  if (cell.opens) {
    const button = make("button", cell.text, "link");
    button.addEventListener("click", () => openPanel(cell.opens, cell.text));
    content.append(button);
  } else {
    content.append(make("span", cell.text, cell.tone));
  }
  if (cell.more) {
    const more = make("div", cell.more, "quiet cut");
    more.title = cell.more;
    content.append(more);
  }
  return content;
};

const updateCell = (element, cell) => {
  const described = JSON.stringify(cell);
  if (element.described === described) return;
  element.described = described;
  element.dataset.label = cell.label;
  element.classList.toggle("number", Boolean(cell.number));
  element.classList.toggle("absent", cell.text === ABSENT);
  element.replaceChildren(cellContent(cell));
};

// Rows are kept and changed in place, so that the reader's place, selection and focus stay.
const fill = (body, subjects, keyOf, cellsOf) => {
  const unused = new Map([...body.children].map((row) => [row.dataset.key, row]));
  let next = body.firstElementChild;
  for (const subject of subjects) {
    const key = keyOf(subject);
    const row = unused.get(key) ?? make("tr");
    unused.delete(key);
    row.dataset.key = key;
    cellsOf(subject).forEach((cell, place) => updateCell(row.children[place] ?? row.insertCell(), cell));
    if (row === next) next = row.nextElementSibling;
    else body.insertBefore(row, next);
  }
  for (const row of unused.values()) row.remove();
};

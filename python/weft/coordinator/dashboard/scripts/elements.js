// Every name and message comes from users of the cluster. It is put into the page as text, never as markup.
const at = (id) => document.getElementById(id);

const make = (tag, text, className) => {
  const element = document.createElement(tag);
  if (text !== undefined) element.textContent = text;
  if (className) element.className = className;
  return element;
};

// Unchanged text is left alone, so that a selection in it stays.
const say = (id, text, tone) => {
  if (at(id).textContent !== text) at(id).textContent = text;
  if (tone !== undefined) at(id).className = tone;
};

// Stored texts reach the page only as text nodes, never as HTML.

const element = (id) => document.getElementById(id);
const form = element("product");
const pause = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

let products = [];
let chosen = null;
let stream = null;
let loads = 0;

function create(tag, className, ...children) {
  const created = Object.assign(document.createElement(tag), { className });
  created.append(...children);
  return created;
}

async function send(method, path, body) {
  const headers = { "content-type": "application/json", "x-user": element("user").value };
  const response = await fetch(path, { method, headers, body: JSON.stringify(body) });
  if (!response.ok) throw new Error(await response.text());
  return response.headers.get("content-type") === "application/json" ? response.json() : null;
}

function report(work) {
  const show = (text) => (element("problem").textContent = text);
  work.then(() => show(""), (error) => show(error.message));
}

function showProducts() {
  const row = (product) => {
    const name = create("button", "link", product.name);
    name.onclick = () => choose(product);
    const tags = [product.is_bargain && "bargain", product.is_sold_out && "sold out"].filter(Boolean);
    return create("tr", product.id === chosen?.id ? "chosen" : "",
      create("td", "", name, ...tags.map((tag) => create("span", "tag", tag))),
      create("td", "", product.brand),
      create("td", "number", (product.price / 100).toFixed(2)),
      create("td", "number", String(product.stock)));
  };
  element("products").replaceChildren(...products.map(row));
  element("empty").hidden = products.length > 0;
}

// Loads the list, and then follows the changes from the position of that list.
async function load(delay = 0) {
  const own = ++loads;
  stream?.close();
  await pause(delay);
  if (own !== loads) return;
  const list = await send("GET", `products?q=${encodeURIComponent(element("search").value)}`).catch(() => null);
  if (own !== loads) return;
  element("problem").textContent = list ? "" : "The list can't be loaded; trying again.";
  if (!list) return load(2000);
  products = list.products;
  showProducts();
  // Over HTTP/1.1, all tabs share six connections, so a hidden tab has no stream.
  if (document.hidden) return;
  stream = new EventSource(`changes?after=${list.position}`);
  stream.onmessage = (message) => apply(JSON.parse(message.data));
  // The browser reconnects by itself, unless a proxy has answered with an error.
  stream.onerror = () => stream.readyState === EventSource.CLOSED && load(2000);
}

function apply({ kind, id, card }) {
  if (kind === "reload") return load(200);
  const isListed = products.some((product) => product.id === id);
  const isNew = !element("search").value.trim() && id > (products.at(-1)?.id ?? 0);
  if (!isListed && !isNew) return;
  products = products.filter((product) => product.id !== id).concat(card ?? []);
  products = products.sort((first, second) => second.id - first.id).slice(0, 12);
  showProducts();
}

function choose(product) {
  chosen = product;
  for (const field of ["name", "brand", "price", "stock"]) form.elements[field].value = product?.[field] ?? "";
  form.hidden = !product;
  element("hint").hidden = !!product;
  element("history").replaceChildren();
  showProducts();
  report(showHistory());
}

async function showHistory() {
  const id = chosen?.id;
  const entries = id === undefined ? [] : await send("GET", `products/${id}/history`);
  if (id !== chosen?.id) return;
  const value = (values, side) => `${values[side] ?? "–"}${values[`${side}_is_cut`] ? "…" : ""}`;
  const field = ([name, values]) =>
    create("div", "", `${name}: ${values === "changed" ? values : `${value(values, "from")} → ${value(values, "to")}`}`);
  const items = entries.reverse().map((entry) => create("li", "",
    create("strong", "", entry.user_name ?? "The system"), ` ${entry.action} it`,
    create("time", "", new Date(entry.changed_at).toLocaleTimeString()),
    ...Object.entries(entry.fields).map(field)));
  element("history").replaceChildren(...(items.length ? items : [create("li", "", "No change is recorded.")]));
}

async function showProgress() {
  const { state, rows, total_rows } = await send("GET", "rebuild");
  const isRunning = state === "running";
  Object.assign(element("progress"), { value: rows, max: total_rows ?? 1, hidden: !isRunning });
  const ofTotal = isRunning && total_rows ? ` of ${total_rows}` : "";
  element("indexed").textContent = `Rebuild ${state}: ${rows}${ofTotal} products.`;
  element("rebuild").disabled = isRunning;
}

// Sends only the fields that were edited, so that it doesn't undo another user's change.
async function save() {
  const product = chosen;
  const value = (field) => (form.elements[field].type === "number" ? Number : String)(form.elements[field].value);
  const edited = ["name", "brand", "price", "stock"].filter((field) => value(field) !== product[field]);
  const values = Object.fromEntries(edited.map((field) => [field, value(field)]));
  const { brand, ...fields } = values;
  if (Object.keys(fields).length) await send("PATCH", `products/${product.id}`, fields);
  if (brand) await send("PATCH", `brands/${product.brand_id}`, { name: brand });
  if (chosen === product) chosen = { ...product, ...values };
}

form.onsubmit = (event) => {
  event.preventDefault();
  report(save());
};
element("delete").onclick = () => report(send("DELETE", `products/${chosen.id}`).then(() => choose(null)));
element("rebuild").onclick = () => report(send("POST", "rebuild").then(showProgress));
element("search").oninput = () => load(100);
document.onvisibilitychange = () => (document.hidden ? stream?.close() : load());

load();
for (;;) {
  if (!document.hidden) await Promise.allSettled([showProgress(), showHistory()]);
  await pause(1000);
}

"use strict";
// Updates, selection, local times and shortcuts. Every page works without this script.
(() => {
  const root = document.documentElement;
  const all = (selector, node = document) => [...node.querySelectorAll(selector)];
  const one = (selector, node = document) => node.querySelector(selector);
  root.classList.add("scripted");

  function localTimes(node) {
    if (root.dataset.time !== "local") return;
    const two = (n) => String(n).padStart(2, "0");
    for (const time of all("time", node)) {
      const at = new Date(time.dateTime);
      const date = [at.getFullYear(), at.getMonth() + 1, at.getDate()].map(two).join("-");
      const clock = [at.getHours(), at.getMinutes(), at.getSeconds()].map(two).join(":");
      time.textContent = time.hasAttribute("data-date") ? `${date} ${clock}` : clock;
    }
    const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
    for (const element of all("[data-zone]", node)) element.textContent = ` in ${zone}`;
  }

  // Restores the last filter in the breadcrumb link to the event list.
  function backToList(node) {
    if (location.pathname.endsWith("/events")) sessionStorage.setItem("list", location.href);
    const list = new URL(sessionStorage.getItem("list") || location.href);
    for (const link of all(".path a", node)) {
      const url = new URL(link.getAttribute("href"), location.href);
      const isSame = url.pathname === list.pathname && url.searchParams.get("state") === list.searchParams.get("state");
      if (isSame) link.setAttribute("href", list.href);
    }
  }

  async function load(url, options) {
    const response = await fetch(url, { signal: AbortSignal.timeout(30000), ...options });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!one("#status", page)) throw new Error("this is no page of the console");
    localTimes(page);
    backToList(page);
    return page;
  }

  // Makes the children of `node` equal those of `next`. Elements are changed in place, so they keep the focus and their scroll
  // position.
  function patch(node, next) {
    const [own, wanted] = [[...node.childNodes], [...next.childNodes]];
    for (const extra of own.slice(wanted.length)) extra.remove();
    for (const [index, child] of wanted.entries()) {
      const old = own[index];
      if (!old) node.append(child);
      else if (old.nodeName !== child.nodeName) old.replaceWith(child);
      else if (old.nodeType !== Node.ELEMENT_NODE) { if (old.data !== child.data) old.data = child.data; }
      // A form keeps its token, so that both clicks of a double click send the same one.
      else if (![old, child].every((field) => field.matches("[name=submission]"))) patchElement(old, child);
    }
  }

  function patchElement(element, next) {
    for (const name of element.getAttributeNames()) {
      if (name !== "open" && !next.hasAttribute(name)) element.removeAttribute(name);
    }
    for (const { name, value } of next.attributes) {
      if (element.getAttribute(name) !== value) element.setAttribute(name, value);
    }
    patch(element, next);
  }

  function refresh(page) {
    for (const part of all("[data-live]")) {
      const next = page.getElementById(part.id);
      if (next) patch(part, next);
    }
  }

  let isLoading = false;
  async function update() {
    if (document.hidden || isLoading) return;
    isLoading = true;
    const { poll, opened } = document.body.dataset;
    const url = new URL(poll || location.href, location.href);
    url.hash = "";
    if (opened) url.searchParams.set("opened", opened);
    try {
      const page = await load(url);
      if (one("[data-away]") && !one("[data-away]", page)) location.replace(url.href);
      refresh(page);
    } catch {
      one("#notice").textContent = "The console is not responding, or you are signed out. Reload the page.";
      one("#status").textContent = "No data";
    }
    isLoading = false;
  }

  function selected() {
    const boxes = all("input[name=id][type=checkbox]");
    const n = boxes.filter((box) => box.checked).length;
    const every = one("[data-all]");
    if (every) [every.checked, every.indeterminate] = [n > 0 && n === boxes.length, n > 0 && n < boxes.length];
    if (one("#selected")) one("#selected").textContent = `${n} selected`;
    for (const count of all("[data-count]")) count.textContent = n;
  }

  // Submits the steps of a bulk action until it is finished or stopped.
  async function continueSteps(form) {
    let isStopped = false;
    while (form && !isStopped) {
      const button = one("button", form);
      button.textContent = "Stop";
      button.type = "button";
      button.onclick = () => { isStopped = true; button.textContent = "Stopping…"; };
      let page;
      try {
        page = await load(location.href, { method: "POST", body: new URLSearchParams(new FormData(form)) });
      } catch {
        [button.type, button.textContent, button.onclick] = ["submit", "Continue", null];
        const problem = document.createElement("p");
        problem.className = "problem";
        problem.setAttribute("role", "alert");
        problem.textContent = "The action has stopped, because the console did not answer. The button continues it.";
        button.before(problem); // the form has fields named like its methods
        return;
      }
      one("main").replaceChildren(...one("main", page).childNodes);
      document.title = page.title;
      form = one("form[data-step]");
    }
  }

  document.addEventListener("change", (event) => {
    if (event.target.matches("[data-all]")) {
      for (const box of all("input[name=id]")) box.checked = event.target.checked;
    }
    selected();
  });
  document.addEventListener("reset", () => setTimeout(selected));
  document.addEventListener("click", (event) => {
    const copy = event.target.closest("[data-copy]");
    if (copy) navigator.clipboard.writeText(copy.dataset.copy).then(() => { copy.textContent = "Copied"; });
  });
  // The second click of a double click would replace the response to the first one.
  let submitted = {};
  addEventListener("pageshow", () => { submitted = {}; });
  document.addEventListener("submit", (event) => {
    const isPending = submitted.form === event.target && event.timeStamp - submitted.at < 10000;
    if (isPending && event.target.getAttribute("method") === "post") event.preventDefault();
    else submitted = { form: event.target, at: event.timeStamp };
  });
  document.addEventListener("keydown", (event) => {
    // Enter in a confirmation presses its own button, and not the first one of the form.
    const confirmation = event.target.matches("input") && event.target.closest("[data-confirm]");
    if (event.key === "Enter" && confirmation && !event.isComposing) {
      event.preventDefault();
      one("button", confirmation).click();
    }
    const isTyping = event.target.closest("input, select, textarea");
    if (event.key === "/" && !isTyping && !event.ctrlKey && !event.metaKey && root.dataset.keys !== "off") {
      event.preventDefault();
      one("#find").focus();
    }
  });

  localTimes(document);
  backToList(document);
  selected();
  continueSteps(one("form[data-step]"));
  setInterval(update, 5000);
})();

// The search takes a word that begins with a dash as one to exclude. But readers type options, such as `--detach`.
document.addEventListener(
  "keyup",
  ({ target }) => {
    const query = target.name === "query" && target.value.replace(/(^|\s)-+(?=\w)/g, "$1");
    if (query && query !== target.value) target.value = query;
  },
  { capture: true },
);

// A URL with the token after the # opens the page at once; browsers do not send that part to servers.
// Anything else there is the requested view, and is kept.

const form = document.querySelector("form");
const [, token] = /^#token=(.+)$/.exec(location.hash) ?? [];
if (token) {
  history.replaceState(null, "", location.pathname);
  form.elements.token.value = token;
  form.submit();
} else {
  form.action += location.hash;
}

// Requests to the server. Answers are JSON, errors are a sentence.

/** Send a GET request. */
export const get = (address) => answered(fetch(address));

/** Send values as JSON in a POST request. */
export const post = (address, values) =>
  answered(fetch(address, {method: "POST", headers: {"Content-Type": "application/json"}, body: JSON.stringify(values)}));

async function answered(request) {
  let answer;
  try {
    answer = await request;
  } catch {
    throw new Error("The server does not answer. Is it still running?");
  }
  const text = await answer.text();
  const json = answer.headers.get("Content-Type")?.includes("json");
  const found = json ? JSON.parse(text) : text;
  if (answer.ok) return found;
  throw Object.assign(new Error(found.message ?? text), {line: found.line});
}

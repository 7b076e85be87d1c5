// The ranking of the site's search: Sphinx's own points, with the guide before the reference.
var Scorer = {
  score: ([page, , , , points]) => points - (page.startsWith("reference/") ? 8 : 0),
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: {},
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};

// Ranks search results. Pages for operators come before long lists and pages for developers.
var Scorer = {
  // Sphinx's default weights
  objNameMatch: 11, objPartialMatch: 6, objPrio: {}, objPrioDefault: 0,
  title: 15, partialTitle: 7, term: 5, partialTerm: 2,

  score([page, title, , , score]) {
    const query = new URLSearchParams(location.search).get("q").toLowerCase()
      .replaceAll("disk", "drive"); // the word that titles use
    const stems = splitQuery(query).map((word) => new Stemmer().stemWord(word));
    const inTitle = stems.filter((stem) => title.toLowerCase().includes(stem)).length;
    if (/decisions|architecture|internals|contributing|common-changes|test-suites|kubernetes-tests|promises|releasing|benchmarks|CHANGELOG/.test(page)) {
      return score / 10;
    }
    return /configuration|metrics|helm/.test(page) ? score / 2 : score + 3 * inTitle;
  },
};

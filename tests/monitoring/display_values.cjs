// Computes what stat and bar gauge panels display, with Grafana's own library.
//
// Each line of standard input has a panel's JSON and Prometheus's result for each of its queries.
// The response is a line with the panel's values. The parts of Grafana that are not in the library
// are imitated here: the data source's frames and the registry of field options.

const readline = require("node:readline");
const grafana = require("@grafana/data");

const theme = grafana.createTheme();
const colorNames = new Map(
  ["red", "orange", "green", "text"].map((name) => [hex(theme.visualization.getColorByName(name)), name]),
);
const processors = {
  unit: grafana.unitOverrideProcessor,
  min: grafana.numberOverrideProcessor,
  max: grafana.numberOverrideProcessor,
  color: grafana.identityOverrideProcessor,
  thresholds: grafana.thresholdsOverrideProcessor,
  mappings: grafana.valueMappingsOverrideProcessor,
  links: grafana.dataLinksOverrideProcessor,
};
const fieldConfigRegistry = new grafana.FieldConfigOptionsRegistry(() =>
  Object.entries(processors).map(([id, process]) => ({ id, name: id, path: id, process, shouldApply: () => true })),
);

function hex(color) {
  return grafana.colorManipulator.asHexString(color).toLowerCase();
}

// The Prometheus data source returns a frame for each series, and one without fields if there is no
// series (pkg/promlib/querydata/response.go in Grafana's source).
function toFrames(target, series) {
  if (series.length === 0) {
    return [grafana.createDataFrame({ refId: target.refId, fields: [] })];
  }
  return series.map(({ metric, value: [seconds, text] }) => {
    const name = target.legendFormat.replace(/\{\{\s*(.+?)\s*\}\}/g, (_, label) => metric[label] ?? "");
    return grafana.createDataFrame({
      refId: target.refId,
      fields: [
        { name: "Time", type: "time", values: [seconds * 1000] },
        {
          name: "Value",
          type: "number",
          labels: metric,
          config: { displayNameFromDS: name },
          values: [Number(text.replace("Inf", "Infinity"))],
        },
      ],
    });
  });
}

// Both kinds of panel draw what getFieldDisplayValues returns, also if there is no data.
function displayValues({ panel, results }) {
  const { defaults, overrides } = panel.fieldConfig;
  const used = [...Object.keys(defaults), ...overrides.flatMap((each) => each.properties.map(({ id }) => id))];
  for (const id of used) {
    fieldConfigRegistry.get(id); // throws, whereas the library would ignore an unknown option
  }
  const options = { fieldConfig: panel.fieldConfig, theme, replaceVariables: (text) => text };
  const frames = panel.targets.flatMap((target) => toFrames(target, results[target.refId]));
  const data = grafana.applyFieldOverrides({ ...options, data: frames, fieldConfigRegistry });
  const values = grafana.getFieldDisplayValues({ ...options, data, reduceOptions: panel.options.reduceOptions });
  return values.map(({ display, getLinks }) => ({
    name: display.title ?? "",
    text: grafana.formattedValueToString(display),
    color: colorNames.get(hex(display.color)) ?? display.color,
    links: (getLinks?.() ?? []).map((link) => link.href),
  }));
}

readline.createInterface({ input: process.stdin }).on("line", (line) => {
  console.log(JSON.stringify(displayValues(JSON.parse(line))));
});

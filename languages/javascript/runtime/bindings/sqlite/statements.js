// Finds the statements and parameters in SQL. The host runs one statement at a time, and binds only by position.
// See https://sqlite.org/lang_expr.html#varparam and https://sqlite.org/c3ref/complete.html.

/** SQLite's default for the largest parameter number. SQLite rejects a statement with a larger one. */
const PARAMETERS_MAX = 32_766;

const COMMENT = /--[^\n]*|\/\*[\s\S]*?(?:\*\/|$)/;
const QUOTED = /'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^\]]*\]?/;
const WORD_OR_PARAMETER = /\?\d*|[:@]?[\w$\x80-\ufefe\uff00-\uffff]+/;
const TOKEN = new RegExp(`(${COMMENT.source})|${QUOTED.source}|${WORD_OR_PARAMETER.source}|\\S`, 'g');
const TRIGGER = /^(?:EXPLAIN (?:QUERY PLAN )?)?CREATE (?:TEMP |TEMPORARY )?TRIGGER\b/;

/**
 * Yields `{ sql, tokens, parameters }` for each statement that is not empty. `tokens` are in upper case. `parameters`
 * has the name of each parameter with its prefix, or null if it is anonymous.
 */
export function* splitStatements(text) {
  let start = 0;
  let tokens = [];
  let parameters = [];

  for (const { 0: token, 1: comment, index } of text.matchAll(TOKEN)) {
    if (comment !== undefined) continue;

    if (token === ';' && isComplete(tokens)) {
      if (tokens.length > 0) yield { sql: text.slice(start, index + 1), tokens, parameters };
      tokens = [];
      parameters = [];
      continue;
    }

    if (tokens.length === 0) start = index;
    tokens.push(token.toUpperCase());
    if ('?:@$'.includes(token[0])) addParameter(parameters, token);
  }

  if (tokens.length > 0) yield { sql: text.slice(start), tokens, parameters };
}

/** The body of a trigger contains semicolons. */
function isComplete(tokens) {
  return !TRIGGER.test(tokens.slice(0, 6).join(' ')) || (tokens.at(-2) === ';' && tokens.at(-1) === 'END');
}

function addParameter(parameters, token) {
  if (token === '?') {
    parameters.push(null);
  } else if (token[0] === '?') {
    const number = Math.min(Number(token.slice(1)), PARAMETERS_MAX);
    while (parameters.length < number) parameters.push(null);
    if (number > 0) parameters[number - 1] ??= token;
  } else if (!parameters.includes(token)) {
    parameters.push(token);
  }
}

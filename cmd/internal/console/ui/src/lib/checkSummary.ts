// Shortens the output of health checks for summaries. The rule is that of the Go package checkreason, whose test cases it shares.
import type { Phrase } from './i18n'

/** The length limit of a displayed body, in characters. */
const longestBody = 80

/** Matches an HTTP check's output up to the response's body. A registrar stores both as one line, so only the wording separates them. */
const beforeBody = new RegExp(
  [
    /^(?:waiting for the health check to pass for the first time: )?/,
    /(?:[^ ]*: )?/, // the check's ID
    /\d{3} from http/,
    // A quoted pattern may contain a separator, and "truncated" is followed by an error instead of a body.
    /(?: doesn't match "(?:\\.|[^"\\\n])*"|(?! doesn't match "|, truncated: |: |:$)[^\n])*/,
    /(?=\n|: |:$)/,
  ]
    .map((part) => part.source)
    .join(''),
)

/** Matches the beginning of an HTML page or fragment, which may be cut inside its first tag. */
const htmlPage =
  /^(?:<\?xml[^>]*> ?)?<(?:!|(?:[?a-z][^>]*)?$|(?:html|head|body|title|meta|link|script|style|div|span|center|h[1-6]|p|pre|br|b|a)[ />])/i

/** Drops an HTML page from an HTTP check's output, and puts any other body on one short line. Other output is returned whole. */
export function shortReason(reason: string) {
  const summary = beforeBody.exec(reason)?.[0]
  if (!summary) return reason

  let body = reason.slice(summary.length).replace(/^:?[ \t\r\n\ufeff]*/, '')
  if (/[\t\r\n]/.test(body)) body = body.trim().replace(/\s+/g, ' ')
  if (!body || htmlPage.test(body)) return summary

  const characters = Array.from(body)
  if (characters.length > longestBody)
    body = characters
      .slice(0, longestBody - 1)
      .join('')
      .replace(/ *$/, '…')
  return `${summary}: ${body}`
}

/** Shortens the check output that a member's sentence quotes, if any. */
export function withShortReason(phrase: Phrase): Phrase {
  const output = phrase.args?.output
  if (!output) return phrase
  const short = shortReason(output)
  return { ...phrase, args: { ...phrase.args, output: short }, text: phrase.text.replace(output, () => short) }
}

/** Matches the end of an incident's description, which the history stores as English text. It captures the check's output. */
const quotedOutput = /( instance \S+ (?:fails its check|warns|has not finished starting): )(.*)/s

/** Shortens the check output with which the description of an incident ends, if any. */
export const shortIncident = (detail = '') => detail.replace(quotedOutput, (_, lead: string, output: string) => lead + shortReason(output))

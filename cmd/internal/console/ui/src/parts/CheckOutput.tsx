import { visible } from '../lib/text'

/** Shows the output of a health check with its line breaks. Other control characters are escaped. */
export function CheckOutput({ text }: { text: string }) {
  return (
    <pre class="code output" tabIndex={0}>
      {visible(text.replaceAll('\r\n', '\n').trimEnd(), '\n\t')}
    </pre>
  )
}

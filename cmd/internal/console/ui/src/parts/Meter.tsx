import type { Tone } from './Badge'

/** A bar beside the text that says the same. */
export function Meter({ part, of, tone = 'info', children }: { part: number; of: number; tone?: Tone; children: string }) {
  const share = of > 0 ? Math.min(1, Math.max(0, part / of)) : 0
  return (
    <span class={`meter ${tone}`}>
      <span class="track">
        <span style={{ width: `${100 * share}%` }} />
      </span>
      {children}
    </span>
  )
}

import { useState } from 'preact/hooks'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'

type Props = { title: string; times: number[]; values: number[]; format: (value: number) => string }

/** A small chart from zero to the peak. Its number is the latest sample, or the one under the pointer. */
export function Chart({ title, times, values, format }: Props) {
  const [pointer, setPointer] = useState<number>()
  const peak = Math.max(0, ...values)
  const xs = times.map((at) => (100 * (at - times[0])) / (times.at(-1)! - times[0] || 1))
  const line = values.map((value, i) => `${xs[i]},${96 - (90 * value) / (peak || 1)}`).join(' ')
  const pointed = pointer === undefined ? -1 : xs.findIndex((x) => x >= pointer)
  return (
    <div class="card chart">
      <h3>{title}</h3>
      <p>
        <strong>{values.length ? format(values.at(pointed)!) : '–'}</strong>
        <span class="muted">{pointed < 0 ? t('peak {value}', { value: format(peak) }) : time(times[pointed] * 1000)}</span>
      </p>
      <svg
        viewBox="0 0 100 100"
        preserveAspectRatio="none"
        aria-hidden="true"
        onPointerMove={(event) => setPointer((100 * event.offsetX) / event.currentTarget.clientWidth)}
        onPointerLeave={() => setPointer(undefined)}
      >
        {values.length > 1 && <polygon points={`0,100 ${line} 100,100`} />}
        <polyline points={line} />
        {pointed >= 0 && <polyline points={`${xs[pointed]},0 ${xs[pointed]},100`} />}
      </svg>
    </div>
  )
}

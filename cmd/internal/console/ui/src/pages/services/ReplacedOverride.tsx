import { read } from '../../api/kv'
import type { Target } from '../../api/registry'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { type Bytes, decode, visible } from '../../lib/text'
import type { Load } from '../../lib/useLoad'
import { Notice } from '../../parts/Notice'

type Override = { admin?: string; weight?: number; until?: number; by?: string; reason?: string; parts?: Override[] }

const asText = (field: unknown) => (typeof field === 'string' ? field : undefined)
const asNumber = (field: unknown) => (typeof field === 'number' ? field : undefined)

/**
 * Returns the target's own override, or null if it has none. Malformed fields are omitted.
 * The registry's routes do not serve here, because they also report a host's override as that of its instances.
 */
export async function readOverride({ overrideKey }: Target, signal: AbortSignal): Promise<Override | null> {
  const entry = await read(overrideKey, 0, signal)
  return entry && parseOverride(entry.value)
}

function toOverride({ admin, weight, until_unix, by, reason, parts }: Record<string, unknown>): Override {
  const own = { admin: asText(admin), weight: asNumber(weight), until: asNumber(until_unix), by: asText(by), reason: asText(reason) }
  return Array.isArray(parts) ? { ...own, parts: parts.map(toOverride).filter(({ until = 0 }) => 1000 * until > Date.now()) } : own
}

export function parseOverride(value: Bytes): Override {
  try {
    return toOverride(JSON.parse(decode(value) ?? ''))
  } catch {
    return {}
  }
}

/** Shows each author's drain, maintenance or weight, below a sentence that says what a change does to them. */
export function ReplacedOverride({ from: { data, error }, children }: { from: Load<Override | null>; children: string }) {
  if (error) {
    const text = t('The console could not check for an earlier drain, maintenance or weight: {error}', { error: error.message })
    return <Notice tone="warn">{text}</Notice>
  }
  if (!data) return null
  const live = data.parts ?? []
  return (
    <div role="status" data-warning="replaces-override">
      <Notice tone="warn">
        <p>{children}</p>
        {(live.length > 0 ? live : [data]).map((part) => (
          <Setting key={`${part.by} ${part.admin}`} {...part} />
        ))}
      </Notice>
    </div>
  )
}

function Setting({ admin, weight, until = 0, by, reason }: Override) {
  const settings = [admin && (admin === 'maintenance' ? t('Maintenance') : t('Draining')), weight && t('Weight {n}', { n: weight })]
  return (
    <>
      <p>
        <strong>{settings.filter(Boolean).join(', ') || t('Unknown')}</strong>
      </p>
      <p>
        {t('Set by {who} until {time}.', { who: by ?? '–', time: time(1000 * until) })} {visible(reason)}
      </p>
    </>
  )
}

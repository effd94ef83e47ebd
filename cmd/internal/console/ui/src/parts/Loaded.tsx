import type { ComponentChildren } from 'preact'
import { t } from '../lib/i18n'
import type { Load } from '../lib/useLoad'
import { Failure } from './Failure'

/** Shows what useLoad has: the data, the error, or both if an update failed. */
export function Loaded<T>({ from, children }: { from: Load<T>; children: (data: T) => ComponentChildren }) {
  return (
    <div class="loaded" aria-busy={from.busy}>
      <Failure error={from.error} />
      {from.data !== undefined ? children(from.data) : from.busy && <p class="loading">{t('Loading…')}</p>}
    </div>
  )
}

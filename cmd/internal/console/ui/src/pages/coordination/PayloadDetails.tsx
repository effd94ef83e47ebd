import type { ComponentChildren } from 'preact'
import type { Payload } from '../../api/inspect'
import { size } from '../../lib/format'
import { t } from '../../lib/i18n'
import { closeDialog, openDialog } from '../../lib/overlays'
import { link } from '../../lib/route'
import { shortValue } from '../../lib/shorten'
import { fromBase64, keyFromBase64 } from '../../lib/text'
import { formatsOf, show } from '../../lib/value'
import { Dialog } from '../../parts/Dialog'
import { Notice } from '../../parts/Notice'
import type { Column } from '../../parts/Table'

/** Returns the column that shows the beginning of each value. */
export const valueColumn = (): Column<Payload> => ({
  title: t('Value'),
  kind: 'mono',
  cell: ({ value }) => shortValue(fromBase64(value)) || <span class="muted">{t('(empty)')}</span>,
})

/** Returns the column of buttons that open each row's details, followed by the row's actions. */
export const detailsColumn = <T,>(details: (row: T) => Parameters<typeof openDialog>[0], actions?: Column<T>['cell']): Column<T> => ({
  title: t('Actions'),
  kind: 'actions',
  cell: (row) => (
    <>
      <button aria-haspopup="dialog" onClick={() => openDialog(details(row))}>
        {t('Details')}
      </button>
      {actions?.(row)}
    </>
  ),
})

/** A dialog that shows the value of a queue item or a topic message, below its children. */
export function PayloadDetails({ title, payload, children }: { title: string; payload: Payload; children: ComponentChildren }) {
  const value = fromBase64(payload.value)
  return (
    <Dialog title={title} kind="wide">
      <div class="stack">
        {children}
        <h3>{t('Value')}</h3>
        {payload.key && (
          <Notice>
            {t('Only the first {shown} of {size} are shown.', { shown: size(value.length), size: size(payload.size) })}{' '}
            <a href={link('keys', { key: keyFromBase64(payload.key) })} onClick={closeDialog}>
              {t('Open the whole value')}
            </a>
          </Notice>
        )}
        <pre class="code" tabIndex={0}>
          {show(value, formatsOf('', value)[0]) || t('(empty)')}
        </pre>
        <div class="buttons">
          <button onClick={closeDialog}>{t('Close')}</button>
        </div>
      </div>
    </Dialog>
  )
}

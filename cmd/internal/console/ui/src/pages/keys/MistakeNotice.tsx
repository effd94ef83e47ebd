import type { ComponentChildren } from 'preact'
import type { Mistake } from '../../editor/syntax'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { Notice } from '../../parts/Notice'

/** Says where a value's syntax is wrong. This is only a warning, because the store accepts any bytes. */
export function MistakeNotice({ mistake, children }: { mistake: Mistake; children?: ComponentChildren }) {
  const where = { syntax: mistake.syntax.toUpperCase(), line: String(mistake.line), column: String(mistake.column) }
  return (
    <Notice tone="warn">
      {t('Invalid {syntax} at line {line}, column {column}. You can still save the value.', where)} {children}
      {mistake.reason && (
        <p class="mono" lang="en">
          {visible(mistake.reason.slice(0, 200))}
        </p>
      )}
    </Notice>
  )
}

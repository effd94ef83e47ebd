import { t } from '../lib/i18n'
import type { Key } from '../lib/text'
import { Notice } from './Notice'

const reserved = '/muster/'

/** Warns if a change affects Muster's own keys: if one of the keys is among them, or if the prefix overlaps them. */
export function ReservedWarning({ keys = [], prefix }: { keys?: Key[]; prefix?: Key }) {
  const contains = prefix !== undefined && prefix !== reserved && reserved.startsWith(prefix)
  if (!contains && ![...keys, prefix].some((key) => key?.startsWith(reserved))) return null
  return (
    <Notice tone="warn">
      {contains && <strong>{t('This folder includes /muster/.')} </strong>}
      {t('Muster keeps its own data under /muster/, such as services and hosts. Changing it by hand can remove services from DNS.')}
    </Notice>
  )
}

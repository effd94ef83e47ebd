import { useMemo, useState } from 'preact/hooks'
import { download } from '../../lib/download'
import { t } from '../../lib/i18n'
import { type Bytes, folderOf, type Key } from '../../lib/text'
import { type Format, formatsOf, show } from '../../lib/value'
import { Notice } from '../../parts/Notice'
import { FormatChoice } from './FormatChoice'
import { highlight } from './highlight'

const mostCharacters = 50_000

export function Value({ name, value }: { name: Key; value: Bytes }) {
  const [chosen, choose] = useState<Format>()
  const formats = useMemo(() => formatsOf(name, value), [name, value])
  const format = formats.find((format) => format === chosen) ?? formats[0]
  const text = useMemo(() => show(value, format), [value, format])
  return (
    <>
      <div class="row apart">
        <FormatChoice formats={formats} value={format} onChange={choose} />
        <button class="quiet" onClick={() => download(name.slice(folderOf(name).length) || 'value', value)}>
          {t('Download')}
        </button>
      </div>
      <pre class="code value" tabIndex={0}>
        {text ? highlight(text.slice(0, mostCharacters), format) : <span class="muted">{t('(empty)')}</span>}
      </pre>
      {text.length > mostCharacters && <Notice>{t('Only the beginning is shown. Download the value to see all of it.')}</Notice>}
    </>
  )
}

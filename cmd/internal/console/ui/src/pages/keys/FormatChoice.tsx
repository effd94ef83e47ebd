import { t } from '../../lib/i18n'
import type { Format } from '../../lib/value'
import { Choice } from '../../parts/Choice'

export function FormatChoice({ formats, value, onChange }: { formats: Format[]; value: Format; onChange: (format: Format) => void }) {
  const names = { text: t('Text'), json: 'JSON', yaml: 'YAML', hex: t('Hex'), base64: 'Base64' }
  return (
    <Choice
      label={t('Format')}
      value={value}
      onChange={onChange}
      options={formats.map((format): [Format, string] => [format, names[format]])}
    />
  )
}

import { useState } from 'preact/hooks'
import { t } from '../lib/i18n'
import { copy } from '../lib/overlays'
import { Icon } from './Icon'

export function CopyCommand({ command }: { command?: string }) {
  const [copied, setCopied] = useState('')
  if (!command) return null
  return (
    <button
      type="button"
      class="copy"
      title={command.slice(0, 500)}
      onClick={async () => (await copy(command)) && setCopied(command)}
      onBlur={() => setCopied('')}
    >
      <Icon name={copied === command ? 'check' : 'terminal'} />
      {t('Copy as muster ctl')}
      <span class="offscreen" aria-live="polite">
        {copied === command && t('Copied')}
      </span>
    </button>
  )
}

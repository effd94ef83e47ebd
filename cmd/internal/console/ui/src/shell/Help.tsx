import { t } from '../lib/i18n'
import { closeDialog } from '../lib/overlays'
import { singleKeys } from '../lib/preferences'
import { Dialog } from '../parts/Dialog'
import { pages } from './pages'

export function Help() {
  const shortcuts = [
    [t('Command palette'), 'Ctrl K'],
    [t('Search this page'), '/'],
    [t('Copy as muster ctl'), 'y'],
    [t('Pause updates'), 'p'],
    [t('Move in the key tree'), '↑ ↓ ← →'],
    [t('Keyboard shortcuts'), '?'],
    ...pages().map(({ title, key }) => [title, `g ${key}`]),
  ]
  return (
    <Dialog title={t('Keyboard shortcuts')} kind="wide">
      <div class="stack">
        <dl class="shortcuts">
          {shortcuts.map(([what, keys]) => (
            <div>
              <dt>{what}</dt>
              <dd>
                <kbd>{keys}</kbd>
              </dd>
            </div>
          ))}
        </dl>
        <label class="row">
          <input
            type="checkbox"
            checked={singleKeys.value === 'on'}
            onChange={(event) => (singleKeys.value = event.currentTarget.checked ? 'on' : 'off')}
          />
          {t('Use single-key shortcuts')}
        </label>
        <div class="buttons">
          <button onClick={closeDialog}>{t('Close')}</button>
        </div>
      </div>
    </Dialog>
  )
}

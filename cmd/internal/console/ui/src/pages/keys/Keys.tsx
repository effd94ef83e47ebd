import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { adjust, route } from '../../lib/route'
import { folderOf, keyBytes, typedKey } from '../../lib/text'
import { useRefreshOnChange } from '../../lib/useRefreshOnChange'
import { Action } from '../../parts/Action'
import { Choice } from '../../parts/Choice'
import { Empty } from '../../parts/Empty'
import { Icon } from '../../parts/Icon'
import { Page } from '../../parts/Page'
import { Search } from '../../parts/Search'
import { DeletedKeys } from './DeletedKeys'
import { EditKey } from './EditKey'
import { FolderCard } from './FolderCard'
import { History } from './History'
import { KeyCard } from './KeyCard'
import { KeyList } from './KeyList'
import { moveInTree } from './moveInTree'
import { Readers } from './Readers'
import { RevisionSlider } from './RevisionSlider'
import { useRevealSelection } from './useRevealSelection'

export function Keys() {
  const { params } = route.value
  const { prefix = '', q = '', view = '' } = params
  const [key, folder] = [params.key, params.folder].map((typed) => typed && typedKey(typed))
  const rev = Number(params.rev) || 0
  // A folder without keys is not in the tree, but it can be typed as the prefix.
  const shownFolder = folder || (prefix.endsWith('/') && typedKey(prefix))
  useRefreshOnChange((key ?? prefix).startsWith(prefix) ? prefix : '')
  useRevealSelection(key)
  const command = key
    ? ctl('get', [keyBytes(key)], { rev })
    : ctl('get', [keyBytes(folder ?? prefix)], { prefix: true, 'keys-only': true, rev })
  const create = (
    <Action writes={{ within: '', reads: true }} kind="primary" opens={<EditKey name={folderOf(key ?? folder ?? prefix)} seen={null} />}>
      <Icon name="plus" />
      {t('New key')}
    </Action>
  )
  return (
    <Page title={t('Keys')} about={t('What the store holds, now or at an earlier revision.')} command={command} actions={!rev && create}>
      <div class="row">
        {view !== 'deleted' && <Search param="q" label={t('Search key names')} />}
        <Search param="prefix" label={t('Prefix')} icon="folder" alsoSets={{ folder: '', key: '' }} />
        <Choice
          label={t('View')}
          value={view}
          onChange={(view) => adjust({ view })}
          options={[
            ['', t('Tree')],
            ['flat', t('List')],
            ['deleted', t('Deleted')],
          ]}
        />
      </div>
      <RevisionSlider rev={rev} />
      <div class="browser">
        <nav class="card tree" aria-label={t('Keys')} onKeyDown={moveInTree}>
          {view === 'deleted' ? (
            <DeletedKeys prefix={prefix} rev={rev} />
          ) : (
            <KeyList prefix={prefix} rev={rev} search={q} flat={view === 'flat'} />
          )}
        </nav>
        <div id="selection" class="stack" tabIndex={-1}>
          {key && <KeyCard key={`value ${key}`} name={key} rev={rev} />}
          {key && !rev && <Readers key={`readers ${key}`} name={key} />}
          {key && <History key={`history ${key}`} name={key} rev={rev} />}
          {!key && shownFolder && <FolderCard folder={shownFolder} rev={rev} />}
          {!key && !shownFolder && (
            <div class="card">
              <Empty icon="keys">{t('Choose a key to see its value and its history.')}</Empty>
            </div>
          )}
        </div>
      </div>
    </Page>
  )
}

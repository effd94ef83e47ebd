import { t } from '../lib/i18n'
import { link, route } from '../lib/route'
import { Icon } from '../parts/Icon'
import { Brand } from './Brand'
import { groups } from './pages'

export function Sidebar({ onChoose }: { onChoose?: () => void }) {
  return (
    <nav class="sidebar" aria-label={t('Pages')}>
      <div>
        <Brand />
        {groups().map((group) => (
          <>
            <p class="group">{group.title}</p>
            <ul>
              {group.pages.map(({ name, title }) => (
                <li>
                  <a href={link(name)} aria-current={route.value.page === name ? 'page' : undefined} onClick={onChoose}>
                    <Icon name={name} />
                    {title}
                  </a>
                </li>
              ))}
            </ul>
          </>
        ))}
      </div>
    </nav>
  )
}

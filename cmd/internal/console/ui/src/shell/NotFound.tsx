import { t } from '../lib/i18n'
import { link } from '../lib/route'
import { Page } from '../parts/Page'

export function NotFound() {
  return (
    <Page title={t('Page not found')} about={t('The console has no page at this address.')}>
      <a href={link('overview')}>{t('Overview')}</a>
    </Page>
  )
}

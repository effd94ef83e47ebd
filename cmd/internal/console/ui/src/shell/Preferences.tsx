import { t } from '../lib/i18n'
import { language, theme } from '../lib/preferences'
import { Select } from '../parts/Select'

export function Preferences() {
  return (
    <div class="preferences row">
      <Select
        label={t('Language')}
        value={language}
        options={[
          ['en', 'English'],
          ['zh-CN', '简体中文'],
        ]}
      />
      <Select
        label={t('Theme')}
        value={theme}
        options={[
          ['system', t('System theme')],
          ['light', t('Light theme')],
          ['dark', t('Dark theme')],
        ]}
      />
    </div>
  )
}

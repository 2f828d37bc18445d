import js from '@eslint/js'
import globals from 'globals'

const dashboard = ['cli/src/ui/assets/*.js']

export default [
  js.configs.recommended,
  { ignores: dashboard, languageOptions: { globals: globals.node } },
  {
    files: dashboard,
    languageOptions: { globals: { ...globals.browser, uPlot: 'readonly' } },
    rules: { 'max-len': ['error', 100], 'max-lines-per-function': ['error', 70] },
  },
]

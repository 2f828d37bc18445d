// Runs each cross-language conformance case as a test.

import { after, test } from 'node:test'
import { testCases } from './conformance.mjs'
import { cases, scene } from './scene.mjs'

testCases({ test, after }, scene, cases, 'node')

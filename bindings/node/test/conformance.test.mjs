// Runs each cross-language conformance case as a test.

import { after, test } from 'node:test'
import { testCases } from './conformance.mjs'
import { cases, testbed } from './testbed.mjs'

testCases({ test, after }, testbed, cases, 'node')

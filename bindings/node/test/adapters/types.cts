// The same types resolve for `require`.

import { RateLimitStore } from 'annulet/express-rate-limit'
import { sessionStore } from 'annulet/express-session'
import { KeyvStore } from 'annulet/keyv'
import session = require('express-session')

export const stores = [new KeyvStore(), new RateLimitStore(), sessionStore(session)]

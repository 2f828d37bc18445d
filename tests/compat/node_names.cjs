'use strict'
// Prints the public names of a Node package, one per line.
//
//   node_names.cjs declared DIRECTORY  what index.d.ts declares, including options and literals
//   node_names.cjs loaded DIRECTORY    what `import` and `require` both provide

const { createRequire } = require('node:module')
const { join } = require('node:path')
const { pathToFileURL } = require('node:url')

function* declared(directory) {
  // This is TypeScript 6, because 7 has no stable compiler API.
  const ts = createRequire(join(__dirname, '../../bindings/node/'))('typescript')
  const file = join(directory, 'index.d.ts')
  const program = ts.createProgram([file], { noLib: true, noResolve: true, types: [] })
  const checker = program.getTypeChecker()
  const exported = checker.getSymbolAtLocation(program.getSourceFile(file))
  for (const symbol of checker.getExportsOfModule(exported)) {
    const isValue = symbol.flags & ts.SymbolFlags.Value
    const name = isValue ? symbol.name : `type ${symbol.name}`
    yield name
    const type = checker.getDeclaredTypeOfSymbol(symbol)
    if (type.isUnion()) {
      for (const option of type.types) if (option.isLiteral()) yield `${name} '${option.value}'`
    } else if (type.isClassOrInterface()) {
      for (const member of checker.getPropertiesOfType(type)) {
        const isMethod = member.flags & ts.SymbolFlags.Method
        yield `${name}.${member.name}${isMethod ? '()' : ''}`
      }
      // Members with computed names, such as `[Symbol.asyncDispose]`.
      for (const member of symbol.declarations.flatMap((node) => [...node.members])) {
        if (member.name && ts.isComputedPropertyName(member.name)) {
          yield `${name}.${member.name.getText()}()`
        }
      }
    }
  }
}

function* loaded(directory, imported) {
  for (const [name, item] of Object.entries(require(directory))) {
    if (imported[name] !== item) continue
    yield name
    for (let at = item.prototype; at; at = Object.getPrototypeOf(at)) {
      for (const key of Reflect.ownKeys(at)) {
        const member = typeof key === 'string' ? key : `[${key.description}]`
        yield `${name}.${member.replace('nodejs.', 'Symbol.')}()`
      }
    }
  }
}

async function main([mode, directory]) {
  const names =
    mode === 'declared'
      ? declared(directory)
      : loaded(directory, await import(pathToFileURL(join(directory, 'index.mjs'))))
  process.stdout.write(`${[...names].join('\n')}\n`)
}

main(process.argv.slice(2))

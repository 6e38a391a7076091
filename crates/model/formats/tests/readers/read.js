// Prints what Node's parsers read of DIR/values.yaml and DIR/values.env, as JSON. usage: read.js DIR MODULES
const { readFileSync } = require('fs')
const { parseEnv } = require('util')
const [dir, modules] = process.argv.slice(2)
const of = name => require(`${modules}/node_modules/${name}`)
const text = name => readFileSync(`${dir}/${name}`, 'utf8')
const read = {
  yaml: of('yaml').parse(text('values.yaml')),
  'js-yaml': of('js-yaml').load(text('values.yaml')),
  'js-yaml 4': of('js-yaml-4').load(text('values.yaml')),
  dotenv: of('dotenv').parse(text('values.env')),
}
// What --env-file reads with, from Node 21.7 and 20.12 on.
if (parseEnv) read['node --env-file'] = parseEnv(text('values.env'))
console.log(JSON.stringify(read))

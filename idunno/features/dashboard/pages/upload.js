// What is to be deployed: one file, or the files of a folder. Several files that are dropped together count as a folder.
import { bytes, count } from './ui.js'

const BYTES_MAX = 64 * 2 ** 20, FILES_MAX = 1000
const HEADER_BYTES = 1000 // at most, before each file of a form
const TABLE = /\.(csv|tsv|xlsx?|ods|parquet|feather|arrow|jsonl|ndjson)(\.gz)?$/i // .json and .txt may be models
const isLeftOut = name => name.startsWith('.') || name === '__pycache__' || name === '__MACOSX' // as by `idunno deploy`
const called = (entry, method) => new Promise((resolve, reject) => entry[method](resolve, reject))

async function gather(entries, path, found) {
  for (const entry of entries.filter(entry => !isLeftOut(entry.name))) {
    if (found.size > FILES_MAX) break
    if (entry.isFile) found.set(path + entry.name, await called(entry, 'file'))
    else {
      const inside = await children(entry)
      if (!inside.some(one => one.name === 'pyvenv.cfg')) await gather(inside, `${path}${entry.name}/`, found)
    }
  }
  return found
}

// readEntries returns 100 entries at a time.
async function children(folder) {
  const reader = folder.createReader(), all = []
  for (let more; (more = await called(reader, 'readEntries')).length;) all.push(...more)
  return all
}

const tooLarge = size => size > BYTES_MAX ? `The upload limit is ${bytes(BYTES_MAX)}, but this is ${bytes(size)}` : ''

function ofFolder(name, files) {
  const body = new FormData(), size = [...files.values()].reduce((sum, file) => sum + file.size, 0), odd = [...files.keys()].find(path => /["\r\n]/.test(path))
  for (const [path, file] of files) body.append('file', file, path)
  const problem = files.size > FILES_MAX ? `The upload limit is ${count(FILES_MAX)} files` : odd ? `Cannot upload a file named ${odd}` : tooLarge(size + files.size * HEADER_BYTES)
  return { name, size, body, args: { folder: name }, files: files.size, problem }
}

// An upload is { name, size, body, args, files, isImage, isAudio, isTable, problem }. `problem` is why
// it cannot be sent.
export function ofFiles(files) {
  if (files.length > 1) return ofFolder('model', new Map(files.map(file => [file.name, file])))
  const [file] = files, { name, size } = file
  return { name, size, body: file, args: { file: name }, isImage: file.type.startsWith('image/'), isAudio: /^(audio|video)\//.test(file.type), isTable: TABLE.test(name), problem: tooLarge(size) }
}

// Call it in the drop handler: afterwards the browser empties `transfer`.
export async function ofDrop(transfer) {
  const entries = [...transfer.items].map(item => item.webkitGetAsEntry?.()).filter(Boolean)
  if (!entries.some(entry => entry.isDirectory)) return ofFiles([...transfer.files])
  const name = entries.length > 1 ? 'model' : entries[0].name
  try {
    return ofFolder(name, await gather(entries.length > 1 ? entries : await children(entries[0]), '', new Map()))
  } catch (error) {
    return { name, size: 0, problem: `The browser cannot read all of ${name} (${error.name})` }
  }
}

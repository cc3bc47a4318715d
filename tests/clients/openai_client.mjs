// Prints what OpenAI's JavaScript client gets from the node at OPENAI_BASE_URL.
import { OpenAI } from 'openai'

const client = new OpenAI()
const chat = { model: 'writer', messages: [{ role: 'user', content: 'hello' }], max_tokens: 8, temperature: 0 }
const line = { custom_id: 'a', method: 'POST', url: '/v1/embeddings', body: { model: 'vectors', input: 'a cat' } }
const file = await client.files.create({ file: new File([JSON.stringify(line)], 'a.jsonl'), purpose: 'batch' })
let batch = await client.batches.create({ input_file_id: file.id, endpoint: '/v1/embeddings', completion_window: '24h' })
while (['validating', 'in_progress', 'finalizing'].includes(batch.status)) batch = await client.batches.retrieve(batch.id)

console.log(JSON.stringify({
  models: await Array.fromAsync(client.models.list(), one => one.id),
  vectors: (await client.embeddings.create({ model: 'vectors', input: ['a cat', 'the river'] })).data.map(one => [...one.embedding]),
  whole: await client.chat.completions.create(chat),
  streamed: await client.chat.completions.stream({ ...chat, stream_options: { include_usage: true } }).finalChatCompletion(),
  error: await client.embeddings.create({ model: 'absent', input: 'a' }).catch(({ status, code }) => [status, code]),
  batch: await (await client.files.content(batch.output_file_id)).json(),
}))

// The lab's S3 server, with one bucket that lies in a directory. SIGTERM lets its requests finish, so that no object is half written.
//
//   node bucket.mjs MODULES DIRECTORY

import { createRequire } from 'node:module';

const [modules, directory] = process.argv.slice(2);
const S3rver = createRequire(`${modules}/`)('@20minutes/s3rver');
const server = new S3rver({ address: '192.0.2.1', port: 9000, directory, silent: true, configureBuckets: [{ name: 'backups' }] });

await server.run();
process.once('SIGTERM', () => server.close());

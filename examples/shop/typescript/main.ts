// Starts the shop, and a temporary cluster unless QUORATE_URL names one.
import { Client } from 'quorate';
import { LocalCluster } from 'quorate/testing';
import { createApp } from './app.js';
import { openCustomers } from './customers.js';
import { Store } from './store.js';

const port = Number(process.env.PORT || 8000);
let url = process.env.QUORATE_URL;
if (!url) {
  // The nodes stop, and their data is deleted, when this process exits.
  const cluster = await LocalCluster.start();
  url = `quorate://${cluster.endpoints}`;
}

const db = await Client.connect(url, { level: 'quorum' });
createApp(await Store.open(db), await openCustomers(db)).listen(port, '127.0.0.1', (error) => {
  if (error) throw error;
  console.log(`The shop is at http://127.0.0.1:${port}`);
});

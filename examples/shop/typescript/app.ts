// The shop's HTTP routes, which ../README.md describes.
import { randomUUID } from 'node:crypto';
import express, { type ErrorRequestHandler, type Express, type Request } from 'express';
import { ConditionError, InvalidRequestError, QuorateError, TooLargeError } from 'quorate';
import type { Customers } from './customers.js';
import { HttpError, integer, text } from './input.js';
import type { Store } from './store.js';

const COUPONS_PER_MINUTE = 5;

// What a false condition means, by the bucket of its key.
const CONFLICTS: Record<string, string> = {
  users: 'the account exists or has changed',
  emails: 'the address is taken',
  carts: 'the cart has changed',
  stock: 'sold out',
  orders: 'the order exists',
};

export function createApp(store: Store, customers: Customers): Express {
  const app = express().use(express.json());

  async function authenticate(request: Request): Promise<{ token: string; user: string }> {
    const token = request.get('authorization')?.match(/^Bearer +([\w-]{1,100})$/i)?.[1];
    const user = token && (await store.session(token));
    if (!token || !user) throw new HttpError(401, 'log in first');
    return { token, user };
  }

  app.put('/users/:name', async ({ params, body }, response) => {
    await customers.register(params.name, text(body, 'email').toLowerCase());
    response.status(201).json(null);
  });
  app.put('/account', async (request, response) => {
    const { user } = await authenticate(request);
    const email = text(request.body, 'email').toLowerCase();
    if (!(await customers.changeEmail(user, email))) throw new HttpError(404, 'no such account');
    response.sendStatus(204);
  });

  app.post('/session', async ({ body }, response) => {
    response.status(201).json({ token: await store.login(text(body, 'user')) });
  });
  app.get('/session', async (request, response) => {
    const { user } = await authenticate(request);
    response.json({ user });
  });
  app.delete('/session', async (request, response) => {
    const { token } = await authenticate(request);
    await store.logout(token);
    response.sendStatus(204);
  });

  app.post('/cart', async (request, response) => {
    const { user } = await authenticate(request);
    await customers.cartAdd(user, text(request.body, 'sku'), integer(request.body, 'count', 1, 1000));
    response.sendStatus(204);
  });
  app.delete('/cart/:sku', async (request, response) => {
    const { user } = await authenticate(request);
    await customers.cartRemove(user, request.params.sku);
    response.sendStatus(204);
  });
  app.get('/cart', async (request, response) => {
    const { user } = await authenticate(request);
    response.json(await customers.cart(user));
  });

  app.post('/stock', async ({ body }, response) => {
    response.json({ stock: await customers.restock(text(body, 'sku'), integer(body, 'count', 1, 1000)) });
  });
  app.put('/orders/:order', async (request, response) => {
    const { user } = await authenticate(request);
    if (!(await customers.checkout(user, request.params.order))) throw new HttpError(409, 'the cart is empty');
    response.sendStatus(204);
  });
  app.put('/orders/:order/payment', async (request, response) => {
    const { user } = await authenticate(request);
    if (!(await customers.pay(user, request.params.order))) throw new HttpError(404, 'no such order');
    response.sendStatus(204);
  });
  app.get('/orders', async (request, response) => {
    const { user } = await authenticate(request);
    response.json(await customers.latestOrders(user));
  });
  app.get('/overdue', async ({ query }, response) => {
    response.json({ count: await customers.countOverdue(integer(query, 'seconds', 0, 1e9, 3600)) });
  });

  app.put('/products/:sku', async ({ params, body }, response) => {
    const price = integer(body, 'price', 0, Number.MAX_SAFE_INTEGER);
    await store.putProduct(params.sku, { name: text(body, 'name'), price });
    response.sendStatus(204);
  });
  app.get('/products/:sku', async ({ params }, response) => {
    const product = await store.product(params.sku);
    if (product === null) throw new HttpError(404, 'no such product');
    response.json(product);
  });
  app.get('/products', async ({ query }, response) => {
    const limit = integer(query, 'limit', 1, 100, 20);
    const page = await store.products(text(query, 'prefix', ''), text(query, 'after', ''), limit);
    // An object moves integer keys to the front, so restore the byte order.
    const skus = Object.keys(page).sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b)));
    response.json(skus.map((sku) => Object.assign({ sku }, page[sku])));
  });

  app.post('/sales', async ({ body }, response) => {
    await store.sold(text(body, 'sku'), integer(body, 'count', 1, 1000));
    response.sendStatus(204);
  });
  app.get('/best-sellers', async (_request, response) => {
    response.json(await store.top());
  });
  app.get('/products/:sku/rank', async ({ params }, response) => {
    response.json({ rank: await store.rank(params.sku) });
  });

  app.post('/history', async (request, response) => {
    const { user } = await authenticate(request);
    await store.viewed(user, text(request.body, 'sku'));
    response.sendStatus(204);
  });
  app.get('/history', async (request, response) => {
    const { user } = await authenticate(request);
    response.json(await store.history(user));
  });

  app.post('/coupons', async (request, response) => {
    const { user } = await authenticate(request);
    if (!(await store.allow(user, COUPONS_PER_MINUTE))) throw new HttpError(429, 'try again in a minute');
    response.status(201).json({ code: randomUUID() });
  });

  return app.use(sendError);
}

const sendError: ErrorRequestHandler = (error, _request, response, next) => {
  const status = statusOf(error);
  const detail = error instanceof ConditionError ? `${CONFLICTS[error.bucket]}: ${error.key}` : error.message;
  if (status === undefined) next(error);
  else response.status(status).json({ detail });
};

function statusOf(error: unknown): number | undefined {
  if (error instanceof HttpError) return error.status;
  if (error instanceof ConditionError) return 409;
  // Express throws these for a malformed body or URL path.
  if (error instanceof SyntaxError || error instanceof URIError) return 422;
  if (error instanceof InvalidRequestError || error instanceof TooLargeError) return 422;
  return error instanceof QuorateError ? 503 : undefined;
}

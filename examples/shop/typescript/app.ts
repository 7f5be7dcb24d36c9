// The shop's HTTP routes, which ../README.md describes.
import { randomUUID } from 'node:crypto';
import express, { type ErrorRequestHandler, type Express, type Request } from 'express';
import { InvalidRequestError, QuorateError, TooLargeError } from 'quorate';
import { HttpError, integer, text } from './input.js';
import type { Store } from './store.js';

const COUPONS_PER_MINUTE = 5;

export function createApp(store: Store): Express {
  const app = express().use(express.json());

  async function authenticate(request: Request): Promise<{ token: string; user: string }> {
    const token = request.get('authorization')?.match(/^Bearer +([\w-]{1,100})$/i)?.[1];
    const user = token && (await store.session(token));
    if (!token || !user) throw new HttpError(401, 'log in first');
    return { token, user };
  }

  app.put('/users/:name', async ({ params, body }, response) => {
    if (!(await store.register(params.name, { email: text(body, 'email') }))) {
      throw new HttpError(409, 'the name is taken');
    }
    response.status(201).json(null);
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
    await store.cartAdd(user, text(request.body, 'sku'), integer(request.body, 'count', 1, 1000));
    response.sendStatus(204);
  });
  app.delete('/cart/:sku', async (request, response) => {
    const { user } = await authenticate(request);
    await store.cartRemove(user, request.params.sku);
    response.sendStatus(204);
  });
  app.get('/cart', async (request, response) => {
    const { user } = await authenticate(request);
    response.json(await store.cart(user));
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
  if (status === undefined) next(error);
  else response.status(status).json({ detail: error.message });
};

function statusOf(error: unknown): number | undefined {
  if (error instanceof HttpError) return error.status;
  // Express throws these for a malformed body or URL path.
  if (error instanceof SyntaxError || error instanceof URIError) return 422;
  if (error instanceof InvalidRequestError || error instanceof TooLargeError) return 422;
  return error instanceof QuorateError ? 503 : undefined;
}

// Accounts, carts, stock and orders. They are in strong buckets, so one transaction can change several of them.
import { type Client, ConditionError, UNCHANGED, codecs } from 'quorate';

type Order = { items: Record<string, number>; status: 'unpaid' | 'paid'; at: number };

export async function openCustomers(db: Client) {
  const strong = <T>() => ({ conflictRule: 'strong', codec: codecs.json<T>() }) as const;
  const users = await db.ensureBucket('users', strong<{ email: string }>());
  const emails = await db.ensureBucket('emails', strong<string>());
  const carts = await db.ensureBucket('carts', strong<number>());
  const stock = await db.ensureBucket('stock', strong<number>());
  const indexed = { indexes: { due: ['status', 'at'] }, groupIndexes: { latest: ['at'] } };
  const orders = await db.ensureBucket('orders', { ...strong<Order>(), ...indexed });
  const linesOf = (user: string) => Array.fromAsync(carts.group(user).iterate({ values: true }));
  const now = () => Date.now() / 1000;

  return {
    async register(user: string, email: string): Promise<void> {
      const txn = db.transaction().put(users, user, { email }, { ifAbsent: true });
      await txn.put(emails, email, user, { ifAbsent: true }).commit();
    },
    async changeEmail(user: string, email: string): Promise<boolean> {
      const old = await users.get(user);
      if (old && old.value.email !== email) {
        const txn = db.transaction().put(users, user, { email }, { context: old.context });
        await txn.put(emails, email, user, { ifAbsent: true }).delete(emails, old.value.email).commit();
      }
      return old !== null;
    },

    cartAdd: (user: string, sku: string, count: number) => carts.group(user).increment(sku, count),
    cartRemove: (user: string, sku: string) => carts.group(user).delete(sku),
    async cart(user: string): Promise<Record<string, number>> {
      return Object.fromEntries((await linesOf(user)).map(({ key, found }) => [String(key), found.value]));
    },
    restock: (sku: string, count: number) => stock.increment(sku, count),

    /** Turns the cart into the order, unless the cart is empty. Returns whether the order exists. */
    async checkout(user: string, order: string): Promise<boolean> {
      const lines = await linesOf(user);
      // Checked after the cart, which an earlier request for this order may just have emptied.
      const isPlaced = await orders.group(user).exists(order);
      if (isPlaced || lines.length === 0) return isPlaced;
      const items = Object.fromEntries(lines.map(({ key, found }) => [String(key), found.value]));
      const txn = db.transaction();
      txn.put(orders.group(user), order, { items, status: 'unpaid', at: now() }, { ifAbsent: true });
      for (const { key, found } of lines) {
        txn.delete(carts.group(user), key, { context: found.context });
        txn.increment(stock, key, -found.value, { minimum: 0 });
      }
      await txn.commit().catch((error: unknown) => {
        // If the order exists, a concurrent request has placed it.
        if (!(error instanceof ConditionError && error.index === 0)) throw error;
      });
      return true;
    },
    async pay(user: string, order: string): Promise<boolean> {
      const paid = await orders.group(user).update(order, ([old]) => (old ? { ...old, status: 'paid' } : UNCHANGED));
      return paid.value !== undefined;
    },

    async latestOrders(user: string): Promise<object[]> {
      const { items } = await orders.group(user).index('latest').list({ reverse: true, limit: 20 });
      return items.map(({ key, found }) => ({ id: String(key), ...found.value }));
    },
    countOverdue: (seconds: number) => orders.index('due').count({ equal: ['unpaid'], end: now() - seconds }),
  };
}

export type Customers = Awaited<ReturnType<typeof openCustomers>>;

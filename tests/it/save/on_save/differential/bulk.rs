//! Random bulk writes and upserts of products.

use fastrand::Rng;
use sea_orm::{
    DbBackend,
    sea_query::{Expr, ExprTrait, OnConflict},
};

#[derive(Clone, Debug)]
pub(super) enum Bulk {
    Insert(Vec<Product>),
    /// An upsert with SeaORM's clause.
    Upsert(Vec<Product>, Index, Action),
    /// An upsert by the columns of an index, with the columns to update. Its products can repeat.
    ByColumns(Vec<Product>, Index, &'static [&'static str]),
    /// Sets `is_deleted` for the products of a shop, which takes them out of the partial index.
    SoftDelete(i32),
    Delete(i32),
}

#[derive(Clone, Debug)]
pub(super) struct Product {
    pub(super) id: i32,
    pub(super) sku: i32,
    pub(super) shop: i32,
    pub(super) shelf: Option<i32>,
    pub(super) stock: i32,
    pub(super) is_deleted: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Index {
    Primary,
    /// Has a column that can be NULL.
    Composite,
    Partial,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Nothing,
    Replace,
    Add,
    ReplaceIfMore,
}

impl Index {
    pub(super) fn columns(self) -> &'static [&'static str] {
        match self {
            Self::Primary => &["id"],
            Self::Composite => &["shop", "shelf"],
            Self::Partial => &["sku"],
        }
    }
}

/// On MySQL, the clause has neither a target nor a condition, because SeaORM would ignore them.
pub(super) fn clause(backend: DbBackend, index: Index, action: Action) -> OnConflict {
    let is_mysql = backend == DbBackend::MySql;
    let mut clause = match index {
        _ if is_mysql => OnConflict::new(),
        Index::Primary => OnConflict::column("id"),
        Index::Composite => OnConflict::columns(["shop", "shelf"]),
        Index::Partial => OnConflict::column("sku").target_and_where(Expr::cust("NOT is_deleted")).to_owned(),
    };
    match action {
        Action::Nothing => clause.do_nothing_on(["id"]),
        Action::Replace => clause.update_columns(["stock", "is_deleted"]),
        Action::Add => clause.value("stock", Expr::col(("products", "stock")).add(1)),
        Action::ReplaceIfMore if is_mysql => {
            clause.value("stock", Expr::cust("GREATEST(stock, VALUES(stock))"))
        }
        Action::ReplaceIfMore => clause
            .update_column("stock")
            .action_and_where(Expr::cust("excluded.stock > products.stock OR products.is_deleted")),
    };
    clause
}

pub(super) fn bulk(rng: &mut Rng) -> Bulk {
    match rng.u8(..10) {
        0 => Bulk::Insert(products(rng)),
        1 => Bulk::SoftDelete(rng.i32(0..2)),
        2 => Bulk::Delete(rng.i32(0..2)),
        3..=6 => {
            let index = rng.choice([Index::Primary, Index::Composite, Index::Partial]).unwrap();
            let mut products: Vec<_> = (0..rng.u8(1..=2)).flat_map(|_| products(rng)).collect();
            rng.shuffle(&mut products);
            let updates: [&[&str]; 4] = [&[], &["stock", "is_deleted"], &["stock", "sku"], &["shelf"]];
            Bulk::ByColumns(products, index, rng.choice(updates).unwrap())
        }
        _ => Bulk::Upsert(
            products(rng),
            rng.choice([Index::Primary, Index::Composite, Index::Partial]).unwrap(),
            rng.choice([Action::Nothing, Action::Replace, Action::Add, Action::ReplaceIfMore]).unwrap(),
        ),
    }
}

/// Returns products that differ in each index, because PostgreSQL rejects an upsert that updates a row twice.
fn products(rng: &mut Rng) -> Vec<Product> {
    let first = rng.i32(1..=3);
    // Without a shift, a product conflicts with the same row in each index.
    let [id, sku, shelf] = [(); 3].map(|()| if rng.u8(..4) == 0 { rng.i32(1..9) } else { 0 });
    (first..first + rng.i32(1..=3))
        .map(|number| Product {
            id: number + id,
            sku: number + sku,
            shop: number % 2,
            shelf: (rng.u8(..6) > 0).then_some(number + shelf),
            stock: rng.i32(0..3),
            is_deleted: rng.u8(..6) == 0,
        })
        .collect()
}

//! Serde values in bincode's format, with limits for hostile input.
//!
//! On its own, bincode allocates strings by their claimed length, recurses as deep as the input
//! says, and loops over any number of empty elements. [`Bounded`] prevents all three. Its limits
//! depend only on the input, not on the compiler or the platform, because all replicas must reach
//! the same verdict.

use crate::ServiceError;
use bincode::config::legacy;
use quorate_core::Frozen;
use serde::Serialize;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};
use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;

/// Maximum nesting of values.
pub(crate) const MAX_DEPTH: Frozen<usize> = 64;

/// Maximum values for each byte of input. Structs and units take no bytes of their own.
const VALUES_PER_BYTE: Frozen<usize> = 8;

/// Values that any input may have in addition.
const FREE_VALUES: Frozen<usize> = 1_024;

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, ServiceError> {
    bincode::serde::encode_to_vec(value, legacy()).map_err(|_| ServiceError::Unencodable)
}

/// Encodes a value that is stored, and refuses one that [`decode`] could never read again.
pub(crate) fn encode_readable<T: Serialize + DeserializeOwned>(
    value: &T,
) -> Result<Vec<u8>, ServiceError> {
    let bytes = encode(value)?;
    decode::<T>(&bytes).map(|_| bytes).ok_or(ServiceError::Unencodable)
}

/// Decodes a value from exactly these bytes.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let values = Cell::new(bytes.len().saturating_mul(VALUES_PER_BYTE).saturating_add(FREE_VALUES));
    let seed = Budget { depth: MAX_DEPTH, values: &values }.bound(PhantomData::<T>);
    let (value, read) = bincode::serde::seed_decode_from_slice(seed, bytes, legacy()).ok()?;
    (read == bytes.len()).then_some(value)
}

/// The remaining levels below one value, and the remaining values of the whole input.
#[derive(Clone, Copy)]
struct Budget<'a> {
    depth: usize,
    values: &'a Cell<usize>,
}

impl<'a> Budget<'a> {
    fn bound<T>(self, inner: T) -> Bounded<'a, T> {
        Bounded { inner, budget: self }
    }

    /// Pays for one value, and returns the budget of its parts.
    fn descend<E: Error>(self) -> Result<Budget<'a>, E> {
        let depth = self.depth.checked_sub(1).ok_or_else(|| E::custom("nested too deeply"))?;
        let values =
            self.values.get().checked_sub(1).ok_or_else(|| E::custom("too many values"))?;
        self.values.set(values);
        Ok(Budget { depth, ..self })
    }
}

/// Wraps each of serde's decoding traits, so that every nested value passes through the budget.
///
/// It gives no size hints: collections would allocate by them.
struct Bounded<'a, T> {
    inner: T,
    budget: Budget<'a>,
}

macro_rules! deserialize {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, D::Error> {
            self.inner.$method($($argument,)* self.budget.descend::<D::Error>()?.bound(visitor))
        }
    )*};
}

type Names = &'static [&'static str];

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Bounded<'_, D> {
    type Error = D::Error;

    deserialize! {
        deserialize_any() deserialize_ignored_any() deserialize_identifier()
        deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_bytes() deserialize_option() deserialize_unit()
        deserialize_seq() deserialize_map() deserialize_tuple(length: usize)
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_struct(name: &'static str, fields: Names)
        deserialize_enum(name: &'static str, variants: Names)
    }

    // The borrowing methods check the length against the input before anything is allocated.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.deserialize_bytes(visitor)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! visit {
    ($($method:ident($($value:ident: $type:ty)?))*) => {$(
        fn $method<E: Error>(self, $($value: $type)?) -> Result<V::Value, E> {
            self.inner.$method($($value)?)
        }
    )*};
}

macro_rules! visit_parts {
    ($($method:ident($access:ident))*) => {$(
        fn $method<A: $access<'de>>(self, parts: A) -> Result<V::Value, A::Error> {
            self.inner.$method(self.budget.bound(parts))
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Bounded<'_, V> {
    type Value = V::Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(out)
    }

    visit! {
        visit_none() visit_unit() visit_bool(v: bool) visit_char(v: char)
        visit_i8(v: i8) visit_i16(v: i16) visit_i32(v: i32) visit_i64(v: i64) visit_i128(v: i128)
        visit_u8(v: u8) visit_u16(v: u16) visit_u32(v: u32) visit_u64(v: u64) visit_u128(v: u128)
        visit_f32(v: f32) visit_f64(v: f64)
        visit_borrowed_str(v: &'de str) visit_borrowed_bytes(v: &'de [u8])
    }

    visit_parts! {
        visit_some(Deserializer) visit_newtype_struct(Deserializer)
        visit_seq(SeqAccess) visit_map(MapAccess) visit_enum(EnumAccess)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Bounded<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.budget.bound(input))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Bounded<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(self.budget.bound(seed))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Bounded<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(self.budget.bound(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(self.budget.bound(seed))
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Bounded<'a, A> {
    type Error = A::Error;
    type Variant = Bounded<'a, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let (tag, variant) = self.inner.variant_seed(seed)?;
        Ok((tag, self.budget.bound(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Bounded<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(self.budget.bound(seed))
    }

    fn tuple_variant<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.inner.tuple_variant(length, self.budget.bound(visitor))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.inner.struct_variant(fields, self.budget.bound(visitor))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;
    use std::collections::BTreeMap;
    use std::ffi::CString;

    /// Recurses through every kind of container.
    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    enum Nested {
        End,
        Newtype(Box<Nested>),
        Tuple(Box<Nested>, ()),
        Struct { inner: Wrapper },
        List(Vec<Nested>),
        Map(BTreeMap<u8, Nested>),
        Scalars(bool, char, i128, f32, String, CString, Vec<()>),
    }

    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    struct Wrapper(Option<Box<Nested>>);

    const WRAPPERS: [fn(Nested) -> Nested; 5] = [
        |inner| Nested::Newtype(inner.into()),
        |inner| Nested::Tuple(inner.into(), ()),
        |inner| Nested::Struct { inner: Wrapper(Some(inner.into())) },
        |inner| Nested::List(vec![inner]),
        |inner| Nested::Map([(7, inner)].into()),
    ];

    fn sample() -> Nested {
        let scalars = Nested::Scalars(true, 'é', -1, 0.5, "a".into(), c"b".into(), vec![(); 3]);
        WRAPPERS.iter().fold(scalars, |inner, wrap| wrap(inner))
    }

    #[test]
    fn only_the_exact_encoding_is_accepted() {
        let bytes = encode(&sample()).unwrap();
        assert_eq!(decode(&bytes), Some(sample()));
        assert_eq!(decode::<Nested>(&[&bytes[..], &[0]].concat()), None);
        assert!((0..bytes.len()).all(|length| decode::<Nested>(&bytes[..length]).is_none()));
    }

    #[test]
    fn deep_recursion_is_refused() {
        let end = encode(&Nested::End).unwrap();
        for wrap in WRAPPERS {
            let bytes = encode(&wrap(Nested::End)).unwrap();
            let nested = |depth| [bytes.strip_suffix(&end[..]).unwrap().repeat(depth), end.clone()];
            assert!(decode::<Nested>(&nested(MAX_DEPTH / 4).concat()).is_some());
            assert!(decode::<Nested>(&nested(MAX_DEPTH).concat()).is_none());
            assert!(decode::<Nested>(&nested(100_000).concat()).is_none());
        }
    }

    #[test]
    fn claimed_lengths_cost_neither_memory_nor_time() {
        for claimed in [1 << 40, u64::MAX] {
            let bytes = encode(&claimed).unwrap();
            assert!(decode::<String>(&bytes).is_none());
            assert!(decode::<CString>(&bytes).is_none());
            assert!(decode::<Vec<u64>>(&bytes).is_none());
            assert!(decode::<Vec<()>>(&bytes).is_none());
            assert!(decode::<BTreeMap<(), ()>>(&bytes).is_none());
        }
    }

    proptest! {
        #[test]
        fn damaged_input_never_panics(changes: Vec<(prop::sample::Index, u8)>) {
            let mut bytes = encode(&sample()).unwrap();
            for (index, byte) in changes.into_iter().take(3) {
                *index.get_mut(&mut bytes) = byte;
                decode::<Nested>(&bytes);
            }
        }
    }
}
